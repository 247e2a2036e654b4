"""Keeps the indexes of large slices for readers.

The decoded index of a gigabyte takes more than a megabyte. Each reader therefore keeps only
the rows that it needs next, and all share a bounded cache of indexes in their stored form.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from woodpecker.streaming.codec.slices import BlockInfo
from woodpecker.streaming.core.archive.records import Slice
from woodpecker.streaming.core.archive.search import Wanted

ROWS = 128
ROW_BYTES = 350  # the approximate memory of a decoded row


class Rows(Struct, frozen=True):
    """Consecutive rows of a slice's index.

    Attributes:
        wanted: what they were chosen for.
        before: the row that precedes them, if there is one.
        until: the end of the reader that they were chosen for, if it has one.
        until_bytes: how much of the slice that reader needs.
    """

    of: Slice
    wanted: Wanted
    before: BlockInfo | None
    blocks: Sequence[BlockInfo]
    until: Wanted | None
    until_bytes: int

    def needed_bytes(self, until: Wanted) -> int:
        """Return how much of the slice a reader with this end is known to need."""
        return self.until_bytes if until == self.until else _bytes_to(until, self.of, self.blocks)

    def answer(self, wanted: Wanted) -> bool:
        """Return whether a search in these rows finds the same as one in the whole index."""
        if wanted == self.wanted:
            return True
        if self.before is not None and wanted.is_reached_by(self.before):
            return False
        is_last = not self.blocks or self.blocks[-1].end_offset == self.of.end_offset
        return is_last or wanted.first_in(self.blocks) < len(self.blocks)


def rows_for(
    wanted: Wanted, of: Slice, index: Sequence[BlockInfo], until: Wanted | None = None
) -> Rows:
    """Return all rows of a short index, or those from the first wanted one on."""
    at = wanted.first_in(index) if len(index) > ROWS else 0
    until_bytes = of.size_bytes if until is None else _bytes_to(until, of, index)
    return Rows(
        of, wanted, index[at - 1] if at else None, index[at : at + ROWS], until, until_bytes
    )


def _bytes_to(until: Wanted, of: Slice, blocks: Sequence[BlockInfo]) -> int:
    """Return where the first block that reaches ``until`` ends, or else the last one."""
    if not blocks:
        return of.index_bytes
    last = blocks[min(until.first_in(blocks), len(blocks) - 1)]
    return of.index_bytes + last.at + last.size_bytes


class IndexCache:
    """The verified indexes that were used last. ``resized`` is told by how much it has changed."""

    def __init__(self, resized: Callable[[int], None]) -> None:
        self.size_bytes = 0
        self._resized = resized
        self._indexes: dict[Slice, bytes] = {}  # least recently used first

    def get(self, of: Slice) -> bytes | None:
        """Return the index of a slice if it is here."""
        if (data := self._indexes.pop(of, None)) is not None:
            self._indexes[of] = data
        return data

    def put(self, of: Slice, data: bytes, limit_bytes: int) -> None:
        """Add an index, and drop others to stay within the limit."""
        if of not in self._indexes and len(data) <= limit_bytes:
            self.shrink_to(limit_bytes - len(data))
            self._indexes[of] = data
            self.size_bytes += len(data)
            self._resized(len(data))

    def shrink_to(self, size_bytes: int) -> None:
        """Drop the least recently used indexes."""
        while self._indexes and self.size_bytes > size_bytes:
            data = self._indexes.pop(next(iter(self._indexes)))
            self.size_bytes -= len(data)
            self._resized(-len(data))
