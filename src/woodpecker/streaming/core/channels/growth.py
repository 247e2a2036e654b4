"""Keeps each key in order while added partitions move keys between logs.

Adding partitions writes a *cut* into every partition, which says by which number keys are divided
from there on. A cut for a higher number also stands for all lower ones that a partition lacks.

- [C960] The coordinator stores the new number in the channel's record as ``growing_to``, cuts every
  partition, and only then publishes the number. A successor, a restore and a repair finish that.
- [C961] A batch may state by which number its keys were divided. A leader takes it only if that is
  the number of its last cut. So all that was divided by an old number lies before the cuts.
- [C963] A reader of the whole channel hands out nothing beyond a cut until every partition has passed
  a cut for that number or a higher one.
- [C964] Compaction keeps the tombstones beyond a cut while another partition may have older values
  of their keys. ``core/archive/moved_keys.py`` has the rules that remove those.
- [C965] A queue that is ordered by key cannot wait for other partitions. So unless a growth is forced,
  its number is published only once the queue has finished the jobs before the cuts. The queue neither
  begins nor is reset before a message that precedes a cut.
- [C966] A subscription stores what it has acknowledged before the cuts first.
- [C967] A replica of one partition ends at a cut, unless it accepts growth.
- [C1238] The position of a replica of the whole channel passes a cut under the same rule as its
  messages, even in an idle partition. So a bookmark beyond a cut covers all that precedes the growth.
  Only a barrier with copies on both sides of the cuts forces a position past one earlier. Bookmarks
  then say that they are *astride* the growth, and no condition holds for them.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter

from woodpecker.streaming.core.refusals import GROWN, ErrorCode, Refusal
from woodpecker.streaming.core.values import GrowthCut

Cuts = Sequence[GrowthCut]
"""The cuts of one partition, oldest first."""

_SEQ, _OFFSET = attrgetter("seq"), attrgetter("offset")


def count_at(cuts: Cuts, seq: int) -> int:
    """Return the number by which keys are divided at a seq, or 0 if no cut lies before it."""
    passed = bisect_left(cuts, seq, key=_SEQ)
    return cuts[passed - 1].count if passed else 0


def count_of_offset(cuts: Cuts, offset: int) -> int:
    """Return the same as ``count_at`` for the message at an offset."""
    passed = bisect_right(cuts, offset, key=_OFFSET)
    return cuts[passed - 1].count if passed else 0


def last_count(cuts: Cuts) -> int:
    """Return the number by which keys are divided at the end, or 0 if there is no cut."""
    return cuts[-1].count if cuts else 0


def unfinished(partitions: int, last_counts: Iterable[int]) -> int:
    """Return the number that all partitions must still be cut for, or 0 if they agree [C960]."""
    found = set(last_counts)
    return 0 if found <= {0} or found == {partitions} else max(partitions, *found)


def refusal_of(divided_by: int, cuts: Cuts, name: str) -> Refusal | None:
    """Return why a batch that states a number does not belong at a partition's end [C961]."""
    count = last_count(cuts)
    if not count or divided_by == count:
        return None
    text = (
        f"channel {name!r} has grown to {count} partitions, but these messages were divided among "
        f"{divided_by}. They were not written, because their keys could lose their order: send "
        "them again. First open a named producer again, or ask partition_of again"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=GROWN, actual=count)


def may_hand_out(count: int, least_passed: int, known_partitions: int) -> bool:
    """Whether a reader may hand out a message whose key was divided by ``count`` [C963].

    Args:
        least_passed: the lowest ``count_at`` among the positions of the partitions that it reads.
        known_partitions: how many it knows. One that it has yet to learn of may have older messages.
    """
    return count <= min(least_passed, known_partitions)


def tombstones_kept_from(cuts: Cuts, offset: int) -> int:
    """Lower an offset to that from which a tombstone may delete a value in another partition [C964]."""
    return min(offset, cuts[0].offset) if cuts else offset
