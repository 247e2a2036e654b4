"""The index of offsets: where in the log the messages of a channel lie, and how new they are.

The log is cut into parts. A part says what every channel had counted at its beginning, and for those written in it, what
they had counted where some of their batches begin. Parts are found by bisection, for counts and times only grow.

[C36] Any place that is not beyond what is looked for is right: a part that is missing makes readers look longer, and never
skip anything.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import accumulate
from typing import Protocol

from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.offsets import Offsets, newest_of

APART_BYTES = 1 << 20  # of log between two marks of a channel
NOTHING = Offsets()

Mark = tuple[int, int, int]
"""A seq, and what a channel had counted there: next offset, newest time."""
Place = tuple[int, int]
"""A seq, where a batch begins, and a channel's next offset there."""


def _column() -> array[int]:
    return array("q")


@dataclass(slots=True)
class Marks:
    """In columns, oldest first. The last one of a channel is its last batch."""

    seqs: array[int] = field(default_factory=_column)
    offsets: array[int] = field(default_factory=_column)
    times_ms: array[int] = field(default_factory=_column)

    def add(self, mark: Mark) -> None:
        """A later one."""
        self.seqs.append(mark[0])
        self.offsets.append(mark[1])
        self.times_ms.append(mark[2])

    def extend(self, others: Marks) -> None:
        """Later ones."""
        self.seqs.extend(others.seqs)
        self.offsets.extend(others.offsets)
        self.times_ms.extend(others.times_ms)

    def cut(self, begin: int, end: int) -> Marks:
        """Those by number."""
        return Marks(self.seqs[begin:end], self.offsets[begin:end], self.times_ms[begin:end])


class Span(Protocol):
    """A piece of the log that begins at ``begin``."""

    @property
    def begin(self) -> int:
        """Its first seq."""

    def before(self, vcid: int) -> tuple[int, int]:
        """Next offset and newest time of a channel at the beginning."""

    def marks_of(self, vcid: int) -> Marks:
        """Of a channel; none: it was not written there."""


def place_of_offset(span: Span, vcid: int, offset: int) -> Place:
    """Where to look for it, if the span began at or before it."""
    marks = span.marks_of(vcid)
    return _place(span, vcid, marks, bisect_right(marks.offsets, offset) - 1)


def place_of_time(span: Span, vcid: int, time_ms: int) -> Place:
    """Where to look for the first message that new, if all before the span are older."""
    marks = span.marks_of(vcid)
    return _place(span, vcid, marks, bisect_left(marks.times_ms, time_ms) - 1)


def _place(span: Span, vcid: int, marks: Marks, at: int) -> Place:
    if at < 0:
        return span.begin, span.before(vcid)[0]
    return marks.seqs[at], marks.offsets[at]


def offset_from(span: Span, vcid: int, seq: int) -> Place | None:
    """The first mark at or after ``seq``; None: the channel was not written from there on."""
    marks = span.marks_of(vcid)
    at = bisect_left(marks.seqs, seq)
    return None if at == len(marks.seqs) else (marks.seqs[at], marks.offsets[at])


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The log from ``begin`` to ``end``; it does not change any more.

    Attributes:
        vcids: sorted, of the channels that had counted something at ``begin``. nexts, newest_ms: what.
        marked: sorted, of the channels written in it. ends: where the marks of each end.
    """

    begin: int
    end: int
    vcids: array[int]
    nexts: array[int]
    newest_ms: array[int]
    marked: array[int]
    ends: array[int]
    marks: Marks

    @property
    def size_bytes(self) -> int:
        """Of memory, about."""
        return 8 * (3 * len(self.vcids) + 2 * len(self.marked) + 3 * len(self.marks.seqs))

    def before(self, vcid: int) -> tuple[int, int]:
        """See ``Span``."""
        at = bisect_left(self.vcids, vcid)
        if at == len(self.vcids) or self.vcids[at] != vcid:
            return 0, -1
        return self.nexts[at], self.newest_ms[at]

    def marks_of(self, vcid: int) -> Marks:
        """See ``Span``."""
        at = bisect_left(self.marked, vcid)
        if at == len(self.marked) or self.marked[at] != vcid:
            return Marks()
        return self.marks.cut(self.ends[at - 1] if at else 0, self.ends[at])


@dataclass(slots=True)
class _Course:
    """Of one channel in the part that is being made."""

    marks: Marks
    marked_at: int  # bytes of the part then
    last: Mark  # its last batch
    kept: Mark  # ... before the cut
    newest_ms: int  # after it


class Marking:
    """The newest part, while the log grows; a ``Span``.

    Args:
        begin: seq. counted: by vcid, what was counted there; it must not change.

    Attributes:
        size_bytes: of the log in it.
        apart_bytes: of log between two marks of a channel.
    """

    def __init__(self, begin: int, counted: Mapping[int, Offsets]) -> None:
        self.begin = begin
        self.size_bytes = 0
        self.apart_bytes = APART_BYTES
        self._counted = counted
        self._courses: dict[int, _Course] = {}
        self._cut = begin

    def add(self, meta: BatchMeta, size_bytes: int) -> None:
        """The next batch of the log."""
        self.size_bytes += size_bytes
        column = meta.column
        if column.offset < 0 or meta.seq < self.begin:
            return
        course = self._courses.get(column.vcid)
        if course is None:
            newest_ms = self._counted.get(column.vcid, NOTHING).newest_ms
            mark = meta.seq, column.offset, newest_ms
            course = _Course(Marks(), self.size_bytes, mark, mark, newest_ms)
            self._courses[column.vcid] = course
            course.marks.add(mark)
        else:
            if course.last[0] < self._cut <= meta.seq:
                course.kept = course.last
            course.last = meta.seq, column.offset, course.newest_ms
            if self.size_bytes - course.marked_at >= self.apart_bytes:
                course.marked_at = self.size_bytes
                course.marks.add(course.last)
        course.newest_ms = max(course.newest_ms, newest_of(meta))

    def before(self, vcid: int) -> tuple[int, int]:
        """See ``Span``."""
        known = self._counted.get(vcid, NOTHING)
        return known.next, known.newest_ms

    def marks_of(self, vcid: int) -> Marks:
        """See ``Span``."""
        course = self._courses.get(vcid)
        return Marks() if course is None else _with(course.marks, course.last)

    # --- cutting ---

    def cut(self, seq: int) -> None:
        """``part`` and ``rest`` are going to be asked for ``seq``; nothing at or after it was added yet."""
        self._cut = seq

    def part(self) -> Part:
        """All before the cut, once that was added."""
        counted = sorted((vcid, one) for vcid, one in self._counted.items() if one.next)
        marked, counts, marks = _column(), [], Marks()
        for vcid in sorted(self._courses):
            own = self._before_cut(self._courses[vcid])
            if own.seqs:
                marked.append(vcid)
                counts.append(len(own.seqs))
                marks.extend(own)
        return Part(
            begin=self.begin,
            end=self._cut,
            vcids=array("q", [vcid for vcid, _ in counted]),
            nexts=array("q", [one.next for _, one in counted]),
            newest_ms=array("q", [one.newest_ms for _, one in counted]),
            marked=marked,
            ends=array("q", accumulate(counts)),
            marks=marks,
        )

    def rest(self, counted: Mapping[int, Offsets]) -> Marking:
        """The next part: from the cut on, where so much was counted."""
        after = Marking(self._cut, counted)
        for vcid, course in self._courses.items():
            if course.last[0] >= self._cut:
                known = counted.get(vcid, NOTHING)
                marks = Marks()
                marks.add((self._cut, known.next, known.newest_ms))
                after._courses[vcid] = replace(course, marks=marks, marked_at=0)
        return after

    def _before_cut(self, course: _Course) -> Marks:
        end = bisect_left(course.marks.seqs, self._cut)
        last = course.last if course.last[0] < self._cut else course.kept
        return _with(course.marks.cut(0, end), last) if end else Marks()


def _with(marks: Marks, last: Mark) -> Marks:
    """With the last batch, if it is not there yet."""
    if marks.seqs[-1] >= last[0]:
        return marks
    more = marks.cut(0, len(marks.seqs))
    more.add(last)
    return more
