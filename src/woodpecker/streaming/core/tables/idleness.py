"""When each channel was last written, and for how long its log has been served since.

[C1810] A channel's idle time is measured by monotonic clocks alone. Leaders add the time for which
they have served to the log, in ``Elapsed`` records. A write counts as if it had happened at the next
of these, and ticks only give their order. So neither a wrong clock nor a stopped server makes a
channel seem idle. A restore, an accepted loss and a promotion start the count again, because writes
may then be missing.
"""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import pairwise

from msgspec import Struct

from woodpecker.streaming.core.tables.base import VcidTable

# An idle time is too short by at most this part of itself, for each of two reasons: the interval
# between the records, and the thinning of their marks.
PRECISION = 32

# The tick and term of an ``Elapsed`` record, and the sum of all times up to it in milliseconds.
type TimeMark = tuple[int, int, int]
type TimeMarks = tuple[TimeMark, ...]


class Elapsed(Struct, frozen=True, kw_only=True):
    """The leader has served for this long since its last such record, or since it began.

    Attributes:
        restarts: earlier records no longer count.
    """

    passed_ms: int
    restarts: bool = False


class LastWriteTable(VcidTable[int]):
    """Holds by vcid the tick of the last batch that took an offset, from feature level 12 on."""


def marks_after(marks: TimeMarks, record: Elapsed, tick: int, term: int) -> TimeMarks:
    """Return the marks after a record. Their number grows only with the logarithm of the time.

    Dropping a mark moves its writes to the next one, which can only delay their channels' expiry.
    """
    if record.restarts or not marks:
        return ((tick, term, 0),)
    now_ms = marks[-1][2] + record.passed_ms
    kept, later = [marks[0]], (*marks[1:], (tick, term, now_ms))
    for mark, (_, _, next_ms) in pairwise(later):
        if (next_ms - kept[-1][2]) * PRECISION > now_ms - next_ms:
            kept.append(mark)
    return (*kept, later[-1])


def served_since_ms(marks: TimeMarks, tick: int, unrecorded_ms: int) -> int:
    """Return for how long at least a log has been served since the batch with this tick [C1810].

    Args:
        unrecorded_ms: what the next record would add.
    """
    at = bisect_right(marks, tick, key=lambda mark: mark[0])
    return 0 if at == len(marks) else marks[-1][2] + unrecorded_ms - marks[at][2]


def is_interrupted(marks: TimeMarks, fork_terms: Iterable[int]) -> bool:
    """Return whether the log has forked since its last mark, given the first term after each fork."""
    return bool(marks) and any(marks[-1][1] < term for term in fork_terms)
