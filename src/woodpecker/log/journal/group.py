"""Assembles a journal group, which is what one write and one sync make durable.

Small records are packed consecutively into an aligned staging buffer. A block that has its own
buffer (``buffers.py``) is written from there. All parts are whole units.
"""

from collections.abc import Callable

from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.journal import (
    RECORD_BYTES,
    UNIT_BYTES,
    aligned,
    begin_group,
    padded,
)
from woodpecker.log.journal.buffers import Buffers, PooledBuffer

STAGE_BYTES = 256 << 10
_ZEROS = memoryview(bytes(UNIT_BYTES))

Done = Callable[[Exception | None], None]
"""A callback that gets None when a group is on the disk, or the error if its write failed."""


class Stage:
    """The staging buffer for the small records of consecutive groups. It is replaced when full."""

    def __init__(self, buffers: Buffers) -> None:
        self._buffers = buffers
        self.view = memoryview(b"")
        self.free_at = 0  # whole units

    def ensure(self, size_bytes: int) -> None:
        """Make sure that ``size_bytes`` fit from ``free_at`` on."""
        if self.free_at + size_bytes > len(self.view):
            self.view = memoryview(self._buffers.take(max(STAGE_BYTES, size_bytes)))
            self.free_at = 0


class WriteGroup:
    """Records on their way to ``offset`` of journal file ``file``."""

    __slots__ = ("_at", "_from", "_head", "_stage", "_view", "done", "file", "offset", "parts",
                 "payload_bytes", "records", "records_at", "size_bytes")  # fmt: skip

    def __init__(self, file: int, offset: int, stage: Stage) -> None:
        self.file = file
        self.offset = offset
        self.records_at = offset  # the first record's offset, after the file header if there is one
        self.parts: list[memoryview] = []
        self.size_bytes = 0  # of ``parts``, records only
        self.payload_bytes = 0  # handed over by callers, for flow control
        self.records = 0
        self.done: list[Done] = []
        self._stage = stage
        self._view: memoryview | None = None  # of the stage, while a part is open in it
        self._from = self._at = 0
        self._head: tuple[memoryview, int] | None = None

    @property
    def total_bytes(self) -> int:
        """The size of all records so far, rounded up to whole units."""
        return self.size_bytes + padded(self._at - self._from)

    def put_header(self, unit: Buffer) -> None:
        """Begin the file with this header; before any record."""
        stage = self._stage
        stage.ensure(UNIT_BYTES)
        part = stage.view[stage.free_at : stage.free_at + UNIT_BYTES]
        part[:] = unit
        stage.free_at += UNIT_BYTES
        self.parts.append(part)
        self.records_at += UNIT_BYTES

    def grown_by(self, payload_bytes: int, *, in_place: bool) -> int:
        """Size in whole units with one record more."""
        if in_place:
            return self.total_bytes + padded(RECORD_BYTES + payload_bytes)
        return self.total_bytes + padded(aligned(RECORD_BYTES + payload_bytes)) + UNIT_BYTES

    def small(self, payload: Buffer) -> tuple[memoryview, int, int]:
        """Copy a payload into the stage, leaving room for its record header.

        Return the buffer, the record's offset in it, and its offset in the file.
        """
        size = RECORD_BYTES + len(payload)
        whole = aligned(size)
        view = self._open(whole)
        at = self._at
        view[at + RECORD_BYTES : at + size] = payload
        self._at = at + whole
        if whole > size:
            view[at + size : at + whole] = _ZEROS[: whole - size]
        if self._head is None:
            self._head = view, at
        return view, at, self.records_at + self.size_bytes + at - self._from

    def in_place(self, buffer: PooledBuffer, payload_bytes: int) -> tuple[memoryview, int, int]:
        """Add a block that is in ``buffer``, after room for its record header.

        Returns as ``small``.
        """
        self._close()
        size = RECORD_BYTES + payload_bytes
        whole = padded(size)
        buffer[size:whole] = _ZEROS[: whole - size]
        view = memoryview(buffer)
        if self._head is None:
            self._head = view, 0
        offset = self.records_at + self.size_bytes
        self.parts.append(view[:whole])
        self.size_bytes += whole
        return view, 0, offset

    def finish(self, seed: int) -> None:
        """Complete the group. No more records may be added."""
        self._close()
        assert self._head is not None, "a group of nothing"
        begin_group(*self._head, seed, self.size_bytes // UNIT_BYTES)
        self._head = None

    def _open(self, size_bytes: int) -> memoryview:
        """Return the staging buffer, with room for ``size_bytes`` at ``_at``."""
        view = self._view
        if view is not None:
            if self._at + size_bytes <= len(view):
                return view
            self._close()
        self._stage.ensure(size_bytes)
        view = self._view = self._stage.view
        self._from = self._at = self._stage.free_at
        return view

    def _close(self) -> None:
        """End the part that is open in the stage."""
        view = self._view
        if view is None:
            return
        end = self._from + padded(self._at - self._from)
        view[self._at : end] = _ZEROS[: end - self._at]
        self.parts.append(view[self._from : end])
        self.size_bytes += end - self._from
        self._stage.free_at = end
        self._view = None
        self._from = self._at = 0
