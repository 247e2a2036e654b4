"""The messages of a queue that wait for a time, packed so that millions of them cost little.

Neighbouring offsets with the same time share a row, and rows are packed into immutable pages of
about ten bytes a row. A change unpacks only the pages that it touches, and a checkpoint stores the
pages as they are.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, groupby, pairwise
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct, msgpack

from woodpecker.streaming.core.queues.spans import Range, Spans, count_of

PAGE_ROWS = 128


class Appointment(NamedTuple):
    """When a message is due, and the other fields of its ``Waiting``."""

    due_ms: int
    deliveries: int
    scan_seq: int


Row = tuple[int, int, Appointment]


class Page(Struct, frozen=True, array_like=True, gc=False):
    """Rows from the offset ``first`` to ``end``. This is a stored format.

    Attributes:
        count: the number of its messages.
        due_ms: the earliest of their times.
        columns: four arrays in msgpack. The first has, for each row, its distance from the previous
            one and its length. The others have its time after ``due_ms``, its deliveries, and the
            difference between its scan seq and the previous one.
    """

    first: int
    end: int
    count: int
    due_ms: int
    columns: bytes


_FIRST, _END, _COUNT, _DUE_MS = map(attrgetter, ("first", "end", "count", "due_ms"))
_decode = msgpack.Decoder(tuple[list[int], list[int], list[int], list[int]]).decode


def _packed(rows: Sequence[Row]) -> Page:
    firsts, ends, values = zip(*rows, strict=True)
    times, deliveries, seqs = zip(*values, strict=True)
    due_ms, bounds = min(times), chain.from_iterable(zip(firsts, ends, strict=True))
    columns = (
        [b - a for a, b in pairwise(chain(firsts[:1], bounds))],
        [time_ms - due_ms for time_ms in times],
        deliveries,
        [b - a for a, b in pairwise((0, *seqs))],
    )
    return Page(firsts[0], ends[-1], sum(ends) - sum(firsts), due_ms, msgpack.encode(columns))


def _unpacked(page: Page) -> list[Row]:
    steps, times, deliveries, seqs = _decode(page.columns)
    bounds = list(accumulate(steps, initial=page.first))
    fields = zip(map(page.due_ms.__add__, times), deliveries, accumulate(seqs), strict=True)
    return list(zip(bounds[1::2], bounds[2::2], map(Appointment._make, fields), strict=True))


class Timetable:
    """Maps offsets to appointments, as ``Spans`` would.

    Attributes:
        pages: in the order of their offsets. Do not change them.
        count: the number of messages. A caller that never reads it can pass in 0.
    """

    __slots__ = ("count", "pages")

    def __init__(self, pages: Iterable[Page] = (), count: int | None = None) -> None:
        self.pages = list(pages)
        self.count = sum(map(_COUNT, self.pages)) if count is None else count

    def __bool__(self) -> bool:
        return bool(self.pages)

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(map(_unpacked, self.pages))

    def copy(self) -> Timetable:
        """Return an independent map, which shares the pages until they change."""
        return Timetable(self.pages, self.count)

    def next_due_ms(self, default: int) -> int:
        """Return the earliest time of all."""
        return min(map(_DUE_MS, self.pages), default=default)

    def within(self, first: int, end: int) -> list[Row]:
        """Return the rows in a range, cut to its bounds."""
        pages = (self.pages[at] for at in self._overlapping(first, end))
        return [row for page in pages for row in Spans(_unpacked(page), 0).within(first, end)]

    def put(self, rows: Iterable[Row]) -> None:
        """Add sorted rows whose offsets have no appointment yet."""
        by_page = [(at, list(own)) for at, own in groupby(rows, self._page_for)]
        for at, added in reversed(by_page):
            spans = Spans(_unpacked(self.pages[at]) if self.pages else (), 0)
            for row in added:
                spans.put(*row)
            self.count += spans.count
            self._replace(at, spans.rows)

    def take(self, ranges: Iterable[Range]) -> list[Row]:
        """Remove and return the rows in these ranges, cut to their bounds."""
        by_page: dict[int, list[Range]] = {}
        for span in ranges if self.pages else ():
            for at in self._overlapping(*span):
                by_page.setdefault(at, []).append(span)
        taken: list[Row] = []
        for at in sorted(by_page, reverse=True):
            spans = Spans(_unpacked(self.pages[at]), 0)
            if found := [row for span in by_page[at] for row in spans.take(*span)]:
                taken += found
                self._replace(at, spans.rows)
        self.count -= count_of(taken)
        return taken

    def take_due(self, now_ms: int, most_pages: int) -> list[Row]:
        """Remove and return the rows that are due, from the pages that have waited longest."""
        due = sorted(
            (page.due_ms, at) for at, page in enumerate(self.pages) if page.due_ms <= now_ms
        )
        taken: list[Row] = []
        for at in sorted((at for _, at in due[:most_pages]), reverse=True):
            rows = _unpacked(self.pages[at])
            taken += [row for row in rows if row[2].due_ms <= now_ms]
            self._replace(at, [row for row in rows if row[2].due_ms > now_ms])
        self.count -= count_of(taken)
        return taken

    def _overlapping(self, first: int, end: int) -> range:
        low = bisect_right(self.pages, first, key=_END)
        return range(low, bisect_right(self.pages, end - 1, key=_FIRST) if first < end else low)

    def _page_for(self, row: Row) -> int:
        return max(0, bisect_right(self.pages, row[0], key=_FIRST) - 1)

    def _replace(self, at: int, rows: list[Row]) -> None:
        """Replace a page, whose successor is joined to it if it has become small.

        Callers go from the last page to the first, so that the numbers of the others stay valid.
        """
        stop = at + 1
        if 0 < len(rows) < PAGE_ROWS // 4 and stop < len(self.pages):
            rows, stop = rows + _unpacked(self.pages[stop]), stop + 1
        parts = -(-len(rows) // PAGE_ROWS)
        self.pages[at:stop] = [
            _packed(rows[len(rows) * number // parts : len(rows) * (number + 1) // parts])
            for number in range(parts)
        ]
