"""Scans a journal file for its records, and for the positions where records were lost.

``walk`` requests bytes and yields records, and does no I/O itself. Group n + 1 is written only
after group n is synced, and a file is never written once the next one has been started. So a crash
can tear only the last group of the last file. There are two kinds of damage:

- A record's payload is damaged, but its header still identifies it. ``is_sound`` is then False.
- Unidentified records may be missing, which is called a *scar*. A scar is known by its position, so
  a caller that has handled it need not do so again at the next startup.

In the last group, all damage counts as a scar, and the group is cut off at its first bad record.
"""

from collections.abc import Generator
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.header import BlockHeader, parse_header, verify_digest
from woodpecker.log.formats.journal import (
    ALIGN_BYTES,
    BLOCK_KINDS,
    RECORD_BYTES,
    RECORD_MAGIC,
    UNIT_BYTES,
    RecordHeader,
    aligned,
    is_sound,
    padded,
    parse_record,
)

SCAN_BYTES = 1 << 20
HEADLESS_BYTES = 16 << 20  # how far to search for the rest of a group whose first record is damaged
_ZEROS = bytes(SCAN_BYTES)


class Ask(NamedTuple):
    """A request for bytes. The caller may return fewer only at the end of the file."""

    offset: int
    size_bytes: int


class Found(NamedTuple):
    """A record whose header is at ``offset``. ``block`` is set if it carries a valid block."""

    header: RecordHeader
    offset: int
    is_sound: bool
    payload: memoryview
    block: BlockHeader | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ending:
    """The result of a scan. ``next_record`` is None if the last record's number is unknown."""

    offset: int
    next_record: int | None
    scars: tuple[int, ...]


Walk = Generator[Ask | Found, memoryview, Ending]


def walk(
    size_bytes: int, seed: int, first_record: int | None, *, limit: int | None, is_last: bool
) -> Walk:
    """Records of one file, in order.

    Answer each ``Ask`` with its bytes, each ``Found`` with anything.

    Args:
        first_record: the number from the file's header, or None if that is damaged.
        limit: number of the first record of the next file, if that is known. Records in this file
            from that number on were discarded, and their numbers reused.
        is_last: no later file holds anything.
    """
    return _Walk(size_bytes, seed, first_record, limit, is_last=is_last).run()


def is_zero(data: Buffer) -> bool:
    """Whether there are only zeros."""
    view = memoryview(data)
    return all(
        bytes(piece := view[at : at + SCAN_BYTES]) == _ZEROS[: len(piece)]
        for at in range(0, len(view), SCAN_BYTES)
    )


class _Walk:
    def __init__(
        self,
        size_bytes: int,
        seed: int,
        first_record: int | None,
        limit: int | None,
        *,
        is_last: bool,
    ) -> None:
        self._size = size_bytes
        self._seed = seed
        self._next = first_record  # None: any
        self._limit = limit
        self._is_last = is_last
        self._scars: list[int] = []

    def run(self) -> Walk:
        at = UNIT_BYTES
        while at < self._size and not self._is_complete:
            head = self._head((yield Ask(at, UNIT_BYTES)), at)
            if head is not None and self._next not in (None, head.number):
                # Whole groups are missing before this one.
                self._scars.append(at)
            if head is None:
                found, is_blank = yield from self._find_group(at)
                if found == at:
                    # This group would end beyond the file, so only a later one can be read.
                    found, _ = yield from self._find_group(at + UNIT_BYTES)
                if found is not None or not is_blank:
                    self._scars.append(at)
                if found is None and (is_blank or self._is_last):
                    break
                end = self._size if found is None else found
                size = min(end - at, HEADLESS_BYTES)
                yield from self._group(at, (yield Ask(at, size)), is_headless=True)
                at, self._next = end, None
                continue
            end = at + head.group_units * UNIT_BYTES
            if (yield from self._group(at, (yield Ask(at, end - at)))):
                break
            at = end
        if self._limit is not None and not self._is_complete and at not in self._scars:
            self._scars.append(at)  # only zeros where records were
        return Ending(offset=at, next_record=self._next, scars=tuple(self._scars))

    @property
    def _is_complete(self) -> bool:
        return self._limit is not None and self._next is not None and self._next >= self._limit

    def _is_later(self, header: RecordHeader) -> bool:
        """Whether a record may follow the last one that was found."""
        return header.number >= (self._next or 0) and (
            self._limit is None or header.number < self._limit
        )

    def _head(self, unit: memoryview, at: int) -> RecordHeader | None:
        """The first record of the group that begins at ``at``, if it may follow the last one."""
        head = parse_record(unit, self._seed)
        if head is None or not head.group_units:
            return None
        if at + head.group_units * UNIT_BYTES > self._size:
            return None
        return head if self._next in (None, head.number) or self._is_later(head) else None

    def _find_group(self, at: int) -> Generator[Ask, memoryview, tuple[int | None, bool]]:
        """Where the next whole group begins from ``at`` on; whether all before it is zero."""
        is_blank = True
        for start in range(at, self._size, SCAN_BYTES):
            view = yield Ask(start, min(SCAN_BYTES, self._size - start))
            if is_zero(view):
                continue
            is_blank = False
            for offset in range(0, len(view), UNIT_BYTES):
                head = parse_record(view, self._seed, offset)
                if head is not None and head.group_units and self._is_later(head):
                    return start + offset, is_blank
        return None, is_blank

    def _group(
        self, start: int, view: memoryview, *, is_headless: bool = False
    ) -> Generator[Ask | Found, memoryview, bool]:
        """Yield one group's records, and return True if the scan ends there.

        ``is_headless`` means that the group's first record is lost.
        """
        at = self._resync(view, ALIGN_BYTES) if is_headless else 0
        is_first = not is_headless
        while at < len(view) and not self._is_complete:
            header = parse_record(view, self._seed, at)
            if is_first and header is not None:
                self._next = header.number
            if header is None or not self._belongs(header, len(view) - at, is_first=is_first):
                self._scars.append(start + at)
                if (yield from self._is_tail(start + len(view))):
                    return True
                at = self._resync(view, at + ALIGN_BYTES)
                is_first = False
                continue
            found = _look(header, view, at, start + at)
            if not found.is_sound and (yield from self._is_tail(start + len(view))):
                self._scars.append(start + at)
                return True
            yield found
            is_first = False
            self._next = header.number + 1
            at = self._after_padding(view, at + aligned(header.size_bytes))
        return False

    def _after_padding(self, view: memoryview, at: int) -> int:
        """Return where the group's next record begins, if the last one has ended at ``at``.

        A lost sector begins with zeros too. So the rest of a unit is padding only if all of it is
        zero, or if the next unit shows that no record is missing.
        """
        end = padded(at)
        if at == end or any(view[at : at + len(RECORD_MAGIC)]):
            return at
        if is_zero(view[at:end]):
            return end
        following = parse_record(view, self._seed, end) if end < len(view) else None
        return end if following is not None and following.number == self._next else at

    def _belongs(self, header: RecordHeader, room: int, *, is_first: bool) -> bool:
        return (
            bool(header.group_units) == is_first
            and header.size_bytes <= room
            and header.number == self._next
        )

    def _is_tail(self, end: int) -> Generator[Ask, memoryview, bool]:
        """Whether the group that ends at ``end`` is the last of the journal."""
        if not self._is_last:
            return False
        later, _ = yield from self._find_group(end)
        return later is None

    def _resync(self, view: memoryview, at: int) -> int:
        """Return the offset of the group's next valid record, or its end if there is none."""
        data = bytes(view)
        while (at := data.find(RECORD_MAGIC, at)) >= 0:
            header = parse_record(view, self._seed, at) if at % ALIGN_BYTES == 0 else None
            if header is not None and self._is_later(header):
                self._next = header.number
                return at
            at += 1
        self._next = None
        return len(view)


def _look(header: RecordHeader, view: memoryview, at: int, offset: int) -> Found:
    payload = view[at + RECORD_BYTES : at + header.size_bytes]
    if header.kind not in BLOCK_KINDS:
        return Found(header, offset, is_sound(header, payload), payload, None)
    block = _block(header, payload)
    return Found(header, offset, block is not None, payload, block)


def _block(header: RecordHeader, payload: memoryview) -> BlockHeader | None:
    """Return the header of a record's block, if the block is intact and matches the record."""
    try:
        block = parse_header(payload)
    except Corrupt:
        return None
    said = (header.log_id, header.segment_id, header.epoch, header.block, header.payload_bytes)
    if said != (block.log_id, block.segment_id, block.epoch, block.number, block.size_bytes):
        return None
    return block if verify_digest(payload) else None
