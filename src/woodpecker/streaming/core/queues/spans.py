"""Sets and maps of offsets, stored as ranges so that their cost does not grow with the messages.

Every range is half-open: ``(first, end)`` holds ``first`` but not ``end``.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any

Range = tuple[int, int]
Ranges = tuple[Range, ...]
# A range, which may be followed by a value.
_Row = tuple[int, int] | tuple[int, int, Any]
_RANGE = itemgetter(0, 1)


def merged(ranges: Iterable[_Row]) -> Ranges:
    """Return the same offsets as sorted ranges that neither overlap nor touch."""
    result: list[Range] = []
    for first, end in sorted(map(_RANGE, ranges)):
        if result and first <= result[-1][1]:
            if end > result[-1][1]:
                result[-1] = (result[-1][0], end)
        elif first < end:
            result.append((first, end))
    return tuple(result)


def count_of(ranges: Iterable[_Row]) -> int:
    """Return the number of offsets in ranges that do not overlap."""
    return sum([row[1] - row[0] for row in ranges])


def overlapping(rows: Sequence[_Row], first: int, end: int) -> tuple[int, int]:
    """Return the bounds of the slice of sorted ``rows`` that overlaps a range."""
    low = bisect_left(rows, (first,))
    if low and rows[low - 1][1] > first:
        low -= 1
    return low, bisect_left(rows, (end,), low) if first < end else low


def missing(rows: Sequence[_Row], first: int, end: int) -> list[Range]:
    """Return the parts of a range that the sorted ``rows`` do not cover."""
    low, high = overlapping(rows, first, end) if rows else (0, 0)
    gaps = []
    for row in rows[low:high]:
        if row[0] > first:
            gaps.append((first, row[0]))
        first = row[1]
    if first < end:
        gaps.append((first, end))
    return gaps


def include(ranges: list[Range], first: int, end: int) -> None:
    """Add a range to a list that ``merged`` could have returned, and keep it that way."""
    low, high = overlapping(ranges, first - 1, end + 1)
    if low < high:
        first, end = min(first, ranges[low][0]), max(end, ranges[high - 1][1])
    ranges[low:high] = [(first, end)]


class Spans[V]:
    """Maps offsets to immutable values. Neighbours with equal values share one row.

    In a queue that keeps up, most maps are empty and changes concern their first row. The methods
    handle those cases first.

    Attributes:
        rows: the sorted ``(first, end, value)``. Do not change them.
        count: the number of offsets. A caller that knows it, or never reads it, can pass it in.
    """

    __slots__ = ("count", "rows")

    def __init__(self, rows: Iterable[tuple[int, int, V]] = (), count: int | None = None) -> None:
        self.rows = list(rows)
        self.count = count_of(self.rows) if count is None else count

    def __bool__(self) -> bool:
        return bool(self.rows)

    def __iter__(self) -> Iterator[tuple[int, int, V]]:
        return iter(self.rows)

    def __repr__(self) -> str:
        return f"Spans({self.rows})"

    def copy(self) -> Spans[V]:
        """Return an independent map."""
        return Spans(self.rows, self.count)

    def first_from(self, offset: int) -> tuple[int, int, V] | None:
        """Return the first row that ends after ``offset``. It may begin before it."""
        rows = self.rows
        if not rows:
            return None
        if rows[0][1] > offset:
            return rows[0]
        at = bisect_left(rows, (offset,))
        if at and rows[at - 1][1] > offset:
            at -= 1
        return rows[at] if at < len(rows) else None

    def overlaps(self, first: int, end: int) -> bool:
        """Return whether any offset of a range has a value."""
        if not self.rows or self.rows[0][0] >= end:
            return False
        row = self.first_from(first)
        return row is not None and max(row[0], first) < end

    def within(self, first: int, end: int) -> list[tuple[int, int, V]]:
        """Return the rows in a range, cut to its bounds."""
        if not self.rows:
            return []
        low, high = overlapping(self.rows, first, end)
        return [(max(a, first), min(b, end), value) for a, b, value in self.rows[low:high]]

    def take(self, first: int, end: int) -> list[tuple[int, int, V]]:
        """Remove and return the rows in a range, cut to its bounds."""
        rows = self.rows
        if not rows:
            return []
        a, b, value = rows[0]
        if a == first < end <= b:
            if end < b:
                rows[0] = end, b, value
            else:
                del rows[0]
            self.count -= end - first
            return [(first, end, value)]
        low, high = overlapping(rows, first, end)
        if low == high:
            return []
        taken, kept = rows[low:high], []
        a, b, value = taken[0]
        if a < first:
            kept.append((a, first, value))
            taken[0] = (first, b, value)
        a, b, value = taken[-1]
        if b > end:
            kept.append((end, b, value))
            taken[-1] = (a, end, value)
        rows[low:high] = kept
        for a, b, _ in taken:
            self.count -= b - a
        return taken

    def put(self, first: int, end: int, value: V) -> None:
        """Give a value to a range that is not empty and has none."""
        rows = self.rows
        self.count += end - first
        if not rows:
            rows.append((first, end, value))
            return
        low = high = bisect_left(rows, (first,))
        if low and rows[low - 1][1] == first and rows[low - 1][2] == value:
            low -= 1
            first = rows[low][0]
        if high < len(rows) and rows[high][0] == end and rows[high][2] == value:
            end = rows[high][1]
            high += 1
        rows[low:high] = [(first, end, value)]
