"""Aligned buffers for ``file`` segments: a pool for packing blocks, and a window for reading."""

from collections import deque
from mmap import mmap

from woodpecker.log.disk.direct_file import HUGE_BYTES, DataFile, make_buffer
from woodpecker.log.rules.file_rules import UNIT_BYTES, padded

BUFFER_BYTES = 4 << 20
SMALL_BYTES = (64 << 10) + UNIT_BYTES  # a block that may be synced inline, with its padding
_LARGE_BYTES = BUFFER_BYTES + HUGE_BYTES  # a block at the target size, and the entry that passed it
_KEPT = 3  # free large buffers kept: one is packed, one waits, one is written
_KEPT_SMALL = 8


class Buffers:
    """A pool of aligned buffers. An oversized buffer is allocated for one block and then freed."""

    def __init__(self) -> None:
        self._large: deque[mmap] = deque(maxlen=_KEPT)
        self._small: deque[mmap] = deque(maxlen=_KEPT_SMALL)

    def take(self, size_bytes: int) -> mmap:
        """A buffer of at least ``size_bytes``, in whole units; its bytes are arbitrary."""
        if size_bytes > _LARGE_BYTES:
            return make_buffer(padded(size_bytes))
        is_small = size_bytes <= SMALL_BYTES
        try:
            return (self._small if is_small else self._large).pop()
        except IndexError:
            return make_buffer(SMALL_BYTES if is_small else _LARGE_BYTES)

    def give(self, buffer: mmap) -> None:
        """Return a buffer to the pool. The caller must no longer use it."""
        if len(buffer) == SMALL_BYTES:
            self._small.append(buffer)
        elif len(buffer) == _LARGE_BYTES:
            self._large.append(buffer)


class Window:
    """Reads a file sequentially through one reused buffer."""

    def __init__(self, file: DataFile, *, ahead_bytes: int = BUFFER_BYTES) -> None:
        self._file = file
        self._ahead = ahead_bytes
        self._buffer = make_buffer(2 * ahead_bytes)
        self._start = 0  # file offset of the first byte in the buffer
        self._size = 0

    def view(self, offset: int, size_bytes: int) -> memoryview:
        """Return the bytes [offset, offset + size_bytes), or fewer at the end of the file.

        ``offset`` must be aligned to a unit and must never decrease. The view is valid until the
        next call.
        """
        if offset + size_bytes > self._start + self._size:
            self._load(offset, padded(size_bytes))
        at = offset - self._start
        return memoryview(self._buffer)[at : min(at + size_bytes, self._size)]

    def _load(self, offset: int, size_bytes: int) -> None:
        kept = max(0, self._start + self._size - offset)
        # Reread a partial unit, which was the end of the file at that time.
        kept -= kept % UNIT_BYTES
        at = offset - self._start
        want = max(size_bytes, kept + self._ahead)
        if want > len(self._buffer):
            grown = make_buffer(want)
            grown[:kept] = self._buffer[at : at + kept]
            self._buffer = grown
        elif kept:
            self._buffer.move(0, at, kept)
        view = memoryview(self._buffer)[kept:want]
        self._start = offset
        self._size = kept + self._file.read(view, offset + kept)
