"""The offset index, which maps a channel's offsets and timestamps to seqs in the log.

The log is divided into parts. A part records every channel's counters at its beginning. For the
channels written in it, it also has marks, which are the counters at the start of some of their
batches. Parts are found by binary search, because offsets and newest times only grow.

[C36] Any position at or before the wanted message is a correct result. A missing part makes readers
scan for longer, but never makes them skip a message.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Container, Iterable, Mapping
from dataclasses import field, replace
from itertools import accumulate
from typing import Protocol

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.offsets import Offsets, newest_of

APART_BYTES = 1 << 20  # of log between two marks of a channel
# After a move, consumers resume just before the end of the last part. A megabyte of a slow log is
# thousands of objects, so each of a part's last batches gets a mark.
LAST_BATCHES = 256
PART_BYTES = 64 << 20
PARTS_A_SIZE, LARGEST_PART = 64, 64
NOTHING = Offsets()

Mark = tuple[int, int, int]
"""A seq, with a channel's next offset and newest time at that seq."""
BatchStart = tuple[int, int]
"""The seq at which a batch begins, with a channel's next offset at that seq."""


def part_bytes(parts: int, channels: int) -> int:
    """Return how much of the log the next part covers, given how many parts are stored.

    A leader has a row for each part. A log with one channel keeps its messages, so its parts grow.
    """
    return PART_BYTES * (min(1 + parts // PARTS_A_SIZE, LARGEST_PART) if channels == 1 else 1)


def _column() -> array[int]:
    return array("q")


@dataclass(slots=True)
class Marks:
    """A list of marks, stored in columns, oldest first. A channel's last mark is its last batch."""

    seqs: array[int] = field(default_factory=_column)
    offsets: array[int] = field(default_factory=_column)
    times_ms: array[int] = field(default_factory=_column)

    def add(self, mark: Mark) -> None:
        """Append a later mark."""
        self.seqs.append(mark[0])
        self.offsets.append(mark[1])
        self.times_ms.append(mark[2])

    def extend(self, others: Marks) -> None:
        """Append later marks."""
        self.seqs.extend(others.seqs)
        self.offsets.extend(others.offsets)
        self.times_ms.extend(others.times_ms)

    def cut(self, begin: int, end: int) -> Marks:
        """Return a copy of the marks from the index ``begin`` up to ``end``."""
        return Marks(self.seqs[begin:end], self.offsets[begin:end], self.times_ms[begin:end])


class Span(Protocol):
    """An indexed range of the log that starts at ``begin``."""

    @property
    def begin(self) -> int:
        """Its first seq."""

    def before(self, vcid: int) -> tuple[int, int]:
        """Return a channel's next offset and newest time at the beginning of the span."""

    def marks_of(self, vcid: int) -> Marks:
        """Return a channel's marks. There are none if it was not written in the span."""


def start_of_offset(span: Span, vcid: int, offset: int) -> BatchStart:
    """Return where to start scanning for ``offset``. The span must begin at or before it."""
    marks = span.marks_of(vcid)
    return _batch_start(span, vcid, marks, bisect_right(marks.offsets, offset) - 1)


def start_of_time(span: Span, vcid: int, time_ms: int) -> BatchStart:
    """Return where to start scanning for the first message at or after ``time_ms``.

    All messages before the span must be older.
    """
    marks = span.marks_of(vcid)
    return _batch_start(span, vcid, marks, bisect_left(marks.times_ms, time_ms) - 1)


def _batch_start(span: Span, vcid: int, marks: Marks, at: int) -> BatchStart:
    if at < 0:
        return span.begin, span.before(vcid)[0]
    return marks.seqs[at], marks.offsets[at]


def offset_from(span: Span, vcid: int, seq: int) -> BatchStart | None:
    """Return the first mark at or after ``seq``, or None if the channel has no such batch here."""
    marks = span.marks_of(vcid)
    at = bisect_left(marks.seqs, seq)
    return None if at == len(marks.seqs) else (marks.seqs[at], marks.offsets[at])


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The finished, immutable index of the log from ``begin`` to ``end``.

    Attributes:
        vcids: the sorted channels whose next offset was above 0 at ``begin``.
        nexts, newest_ms: the counters of those channels at ``begin``.
        marked: the sorted channels that were written in this part.
        ends: for each of those, the index in ``marks`` at which its marks end.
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
        """The approximate memory that this part uses."""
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
    """The state of one channel in the part that is being built."""

    marks: Marks
    marked_at: int  # the size of the part when the last mark was added
    last: Mark  # its last batch
    kept: Mark  # its last batch before the cut
    newest_ms: int  # the newest time, including its last batch


class Marking:
    """Builds the newest part of the index while the log grows. It implements ``Span``.

    Args:
        begin: the first seq of the part.
        counted: the counters at ``begin``, by vcid. The mapping must not change.

    Attributes:
        size_bytes: the bytes of log that the part covers.
        apart_bytes: the bytes of log between two marks of a channel.
    """

    def __init__(self, begin: int, counted: Mapping[int, Offsets]) -> None:
        self.begin = begin
        self.size_bytes = 0
        self.apart_bytes = APART_BYTES
        self._counted = counted
        self._courses: dict[int, _Course] = {}
        self._last_batches: deque[tuple[int, Mark]] = deque(maxlen=LAST_BATCHES)
        self._cut = begin

    def add(self, metas: Iterable[BatchMeta], size_bytes: int) -> None:
        """Index the next batches of the log, which have this size together."""
        total_bytes = self.size_bytes = self.size_bytes + size_bytes
        due_bytes = total_bytes - self.apart_bytes
        for meta in metas:
            column, seq = meta.column, meta.seq
            if column.offset < 0 or seq < self.begin:
                continue
            course = self._courses.get(column.vcid) or self._begin_course(meta, total_bytes)
            if course.last[0] < self._cut <= seq:
                course.kept = course.last
            course.last = seq, column.offset, course.newest_ms
            self._last_batches.append((column.vcid, course.last))
            if course.marked_at <= due_bytes and seq > course.marks.seqs[-1]:
                course.marked_at = total_bytes
                course.marks.add(course.last)
            course.newest_ms = max(course.newest_ms, newest_of(meta))

    def _begin_course(self, meta: BatchMeta, total_bytes: int) -> _Course:
        vcid = meta.column.vcid
        newest_ms = self._counted.get(vcid, NOTHING).newest_ms
        mark = meta.seq, meta.column.offset, newest_ms
        course = self._courses[vcid] = _Course(Marks(), total_bytes, mark, mark, newest_ms)
        course.marks.add(mark)
        return course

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
        """Set the seq at which ``part`` and ``rest`` split. Call it before that seq is added."""
        self._cut = seq

    def keep_only(self, vcids: Container[int]) -> None:
        """Drop the marks of the other channels, which must have been deleted before the cut."""
        self._courses = {vcid: course for vcid, course in self._courses.items() if vcid in vcids}

    def part(self) -> Part:
        """Return the part before the cut. All batches before the cut must have been added."""
        counted = sorted((vcid, offsets) for vcid, offsets in self._counted.items() if offsets.next)
        marked, counts, marks = _column(), [], Marks()
        recent = defaultdict(list)
        for vcid, mark in self._last_batches:
            recent[vcid].append(mark)
        for vcid in sorted(self._courses):
            own = self._before_cut(self._courses[vcid], recent.get(vcid, ()))
            if own.seqs:
                marked.append(vcid)
                counts.append(len(own.seqs))
                marks.extend(own)
        return Part(
            begin=self.begin,
            end=self._cut,
            vcids=array("q", [vcid for vcid, _ in counted]),
            nexts=array("q", [offsets.next for _, offsets in counted]),
            newest_ms=array("q", [offsets.newest_ms for _, offsets in counted]),
            marked=marked,
            ends=array("q", accumulate(counts)),
            marks=marks,
        )

    def rest(self, counted: Mapping[int, Offsets]) -> Marking:
        """Return the builder of the next part, given the counters at the cut."""
        after = Marking(self._cut, counted)
        for vcid, course in self._courses.items():
            if course.last[0] >= self._cut:
                known = counted.get(vcid, NOTHING)
                marks = Marks()
                marks.add((self._cut, known.next, known.newest_ms))
                after._courses[vcid] = replace(course, marks=marks, marked_at=0)
        return after

    def _before_cut(self, course: _Course, recent: Iterable[Mark]) -> Marks:
        marks = course.marks.cut(0, bisect_left(course.marks.seqs, self._cut))
        for mark in (*recent, course.kept, course.last):
            if marks.seqs and marks.seqs[-1] < mark[0] < self._cut:
                marks.add(mark)
        return marks


def _with(marks: Marks, last: Mark) -> Marks:
    """Return ``marks`` with the mark of the last batch, adding it to a copy if it is missing."""
    if marks.seqs[-1] >= last[0]:
        return marks
    more = marks.cut(0, len(marks.seqs))
    more.add(last)
    return more
