"""What the first pass of a compaction has learned about each offset, in a fixed amount of memory.

[C570] The second pass judges an entry without reading its keys only if every message of it has a
mark. A tombstone gets none until it is superseded, because C63 decides on it. Neither does a message
that the first pass has not read, or for which the marks have no room.
"""

import mmap

_STAYS, _GOES = 1, 2
_AS_KEPT = bytes.maketrans(bytes((_STAYS, _GOES)), b"\1\0")


class Marks:
    """Has one byte for each of ``count`` offsets from ``first`` on, and ignores later ones."""

    def __init__(self, first: int, count: int) -> None:
        self._first, self._end = first, first + count
        self._marks = mmap.mmap(-1, max(count, 1), access=mmap.ACCESS_COPY)

    def note(self, offset: int, older: int, *, is_tombstone: bool) -> None:
        """Note the next message, which supersedes the one at ``older`` unless that is -1."""
        first, end = self._first, self._end
        if first <= older < end:
            self._marks[older - first] = _GOES
        if first <= offset < end and not is_tombstone:
            self._marks[offset - first] = _STAYS

    def kept(self, offset: int, end_offset: int, messages: int) -> bytes | None:
        """Return for each message of an entry whether it stays, or None if one has no mark."""
        if offset < self._first:
            return None
        marks = self._marks[offset - self._first : end_offset - self._first]
        kept = marks.translate(_AS_KEPT, delete=b"\0")
        return kept if len(kept) == messages else None

    def close(self) -> None:
        """Free the memory."""
        self._marks.close()
