"""The order in which a replica applies the partitions of a channel. They go by their numbers.

- [C853] A partition stops at a barrier. The barrier is applied once, when all of its partitions
  that the replica reads have stopped at it, and their positions pass it in the same step.
- [C854] A copy of a barrier is missing if partitions wait for each other, or if a partition has
  passed a read point that was taken after the broadcast had finished.
- [C855] Adding partitions moves keys, and writers learn of it one after another, or never. So in a
  channel that has grown, batches go in the order of their ticks, and then of their partitions'
  numbers, and all that lies before the cuts of a growth goes first [C963]. A stopped partition does not count. This order depends only on what is stored, so it is
  the same in every replica. Only messages with different keys may overtake each other, and never
  across a cut [C1238].
- A partition that waits is not read, so its credit bounds what piles up for it.
- [C881] A message is applied only after the coordinator was asked for added partitions, by a request
  that was sent after it had been written. That is needless once the coordinator has said that every
  growth will leave a cut, for as long as no cut names more partitions than the replica reads.
- [C1181] A replica that ends in the past applies a batch, a transaction or a barrier wholly or not at
  all. If any copy of a barrier lies beyond the end, its other partitions end before it.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from operator import attrgetter
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import Boundary, Position

TICK_BITS = 64
_SEQ = attrgetter("seq")


@dataclass(frozen=True, slots=True)
class Barrier:
    """A barrier, with those of its partitions that the replica reads."""

    id: int
    partitions: tuple[int, ...]


Stopped = Mapping[int, Barrier]
"""The barrier at which each stopped partition stands."""


def lacking(barrier: Barrier, stopped: Stopped) -> Iterator[int]:
    """Yield the partitions that have yet to reach a barrier."""
    for number in barrier.partitions:
        if number not in stopped or stopped[number].id != barrier.id:
            yield number


def is_complete(barrier: Barrier, stopped: Stopped) -> bool:
    """Whether a barrier is to be applied now [C853]."""
    return len(stopped) >= len(barrier.partitions) and next(lacking(barrier, stopped), None) is None


def awaited(number: int, stopped: Stopped) -> set[int]:
    """Return the partitions that must move before this one can, directly or through others."""
    found, seen, todo = set[int](), set[int](), [number]
    while todo:
        barrier = stopped.get(todo.pop())
        if barrier is not None and barrier.id not in seen:
            seen.add(barrier.id)
            others = list(lacking(barrier, stopped))
            found.update(others)
            todo += others
    return found


def deadlocked(stopped: Stopped) -> list[Barrier]:
    """Return the barriers that wait for each other, of which one must lack a copy [C854]."""
    one_of_each = {barrier.id: number for number, barrier in stopped.items()}
    return [
        stopped[number]
        for barrier_id, number in sorted(one_of_each.items())
        if any(
            other in stopped and stopped[other].id == barrier_id
            for other in awaited(number, stopped)
        )
    ]


def passed_without(
    barrier: Barrier, stopped: Stopped, positions: Sequence[Boundary], points: Sequence[Boundary]
) -> list[int]:
    """Return the partitions that will never reach a barrier [C854].

    Args:
        points: a read point of each partition that existed after the broadcast had finished.
    """
    return [
        number
        for number in lacking(barrier, stopped)
        if number >= len(points)
        or (number < len(positions) and positions[number] >= points[number])
    ]


class End(NamedTuple):
    """A partition ends below a position, or else before the first batch at or after a tick."""

    position: Boundary
    tick: int = 1 << TICK_BITS


def count_before(batch: Sequence[Position], end: End) -> int:
    """Return how many messages of a batch are to be applied, given their positions [C1181]."""
    if batch[0].tick >= end.tick or batch[0] >= end.position:
        return 0
    # All messages of a transaction have one seq.
    return bisect_right(batch, batch[bisect_left(batch, end.position) - 1].seq, key=_SEQ)


def is_at_end(count: int, ended: AbstractSet[int], stopped: Stopped) -> bool:
    """Whether each of ``count`` partitions has ended, or waits for one that has [C1181]."""
    if len(ended) + len(stopped) < count:
        return False
    one_of_each = {barrier.id: number for number, barrier in stopped.items()}
    return not any(ended.isdisjoint(awaited(number, stopped)) for number in one_of_each.values())


def has_grown(first_partitions: int, created_ticks: Sequence[int]) -> bool:
    """Whether partitions were added, given the tick at which each was created."""
    if first_partitions:
        return len(created_ticks) > first_partitions
    # Earlier versions did not store that number. They created partition 0 after the original ones.
    return max(created_ticks) > created_ticks[0]


def rank(count: int, tick: int) -> int:
    """Return what stands for a tick in the merge, beyond a cut for ``count`` partitions [C963].

    A crash can put one log's ticks seconds ahead, so only the cuts are certain to order a key.
    """
    return (count << TICK_BITS) + tick


def tick_of(rank: int) -> int:
    """Return the tick from which a rank was made."""
    return rank & ((1 << TICK_BITS) - 1)


class Front(NamedTuple):
    """What a partition that has not stopped has next. Its ticks are those that ``rank`` returns.

    Attributes:
        first: the tick of its next message, or the lowest possible one if none has arrived.
        last: the tick of the last batch that has arrived, or None if none is waiting.
        keys: those of the waiting messages, or None if one has no key, as a barrier has none.
    """

    first: int
    last: int | None = None
    keys: AbstractSet[bytes | None] | None = None


def commute(first: Front, other: Front) -> bool:
    """Whether the waiting messages of two partitions may be applied in any order."""
    # A bookmark beyond a cut stands for all keys before the cuts, also of other partitions [C1238].
    if (first.last or 0) >> TICK_BITS > other.first >> TICK_BITS:
        return False
    return first.keys is not None and other.keys is not None and first.keys.isdisjoint(other.keys)


def next_in_order(
    fronts: Mapping[int, Front], commute: Callable[[Front, Front], bool] = commute
) -> tuple[int, int] | None:
    """Return which partition goes on, and the tick below which its batches may begin [C855].

    It returns None until enough has been heard of the partitions without waiting messages.
    """
    ends = [(front.last, number) for number, front in fronts.items() if front.last is not None]
    if not ends:
        return None
    last, number = end = min(ends)
    earlier = [front for at, front in fronts.items() if at != number and (front.first, at) < end]
    if any(front.last is None for front in earlier):
        return None
    # Keys rarely meet in two partitions, and a strict merge would leave only tiny lists.
    if all(commute(fronts[number], front) for front in earlier):
        return number, last + 1
    return strictly_next(fronts)


def strictly_next(fronts: Mapping[int, Front]) -> tuple[int, int] | None:
    """Do the same for the waiting messages that precede all others, among two or more partitions."""
    (_, number), (tick, other), *_ = sorted((front.first, at) for at, front in fronts.items())
    return None if fronts[number].last is None else (number, tick + (number < other))


class Fronts:
    """The fronts of the partitions that have not stopped, sorted by their ticks.

    Every partition sends tick signals, so a look at all fronts for each signal would make the cost
    quadratic in the partitions.
    """

    def __init__(self) -> None:
        self._fronts: dict[int, Front] = {}
        # Each has pairs of a tick and a partition. The first is for those without waiting messages.
        self._silent: list[tuple[int, int]] = []
        self._firsts: list[tuple[int, int]] = []
        self._lasts: list[tuple[int, int]] = []

    def put(self, number: int, front: Front | None) -> None:
        """Note what a partition has next, or with None that it has stopped."""
        if (old := self._fronts.pop(number, None)) is not None:
            for pairs, tick in self._entries(old):
                del pairs[bisect_left(pairs, (tick, number))]
        if front is not None:
            self._fronts[number] = front
            for pairs, tick in self._entries(front):
                insort(pairs, (tick, number))

    @property
    def awaited_tick(self) -> int | None:
        """The tick up to which all partitions must be heard before any waiting message goes on."""
        return self._lasts[0][0] if self._lasts else None

    @property
    def awaited(self) -> int | None:
        """The partition without waiting messages that all others wait for, if there is one."""
        if self._silent and not (self._lasts and self._lasts[0] < self._silent[0]):
            return self._silent[0][1]
        return None

    def next_in_order(self) -> tuple[int, int] | None:
        """Apply ``next_in_order`` to the only fronts that can change its result."""
        if not self._lasts:
            return None
        end = self._lasts[0]
        if self._silent and self._silent[0] < end:
            deciding = [end, self._silent[0]]
        else:
            deciding = [end, *self._firsts[: bisect_left(self._firsts, end)]]
        return next_in_order({number: self._fronts[number] for _, number in deciding})

    def strictly_next(self) -> tuple[int, int] | None:
        """Apply ``strictly_next`` to the only fronts that can change its result."""
        deciding = {
            number: self._fronts[number] for _, number in self._firsts[:2] + self._silent[:1]
        }
        return strictly_next(deciding) if len(deciding) > 1 else None

    def _entries(self, front: Front) -> list[tuple[list[tuple[int, int]], int]]:
        if front.last is None:
            return [(self._silent, front.first)]
        return [(self._firsts, front.first), (self._lasts, front.last)]
