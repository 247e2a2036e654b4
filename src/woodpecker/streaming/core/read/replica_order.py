"""The order in which a replica applies the partitions of a channel. They go by their numbers.

- [C853] A partition stops at a barrier. The barrier is applied once, when all of its partitions
  that the replica reads have stopped at it, and their positions pass it in the same step.
- [C854] A copy of a barrier is missing if partitions wait for each other, or if a partition has
  passed a read point that was taken after the broadcast had finished.
- [C855] What an added partition got in its first half minute waits until the older partitions have
  reached read points that were taken after it had arrived. An older partition is not waited for if
  it has stopped at a barrier that needs the added one or a later one.
- [C856] A partition that waits is not read, so its credit bounds what piles up for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.values import Position

# Producers learn of added partitions one after another, and use the old number until then.
SETTLING_US = 30_000_000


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
        if any(one in stopped and stopped[one].id == barrier_id for one in awaited(number, stopped))
    ]


def passed_without(
    barrier: Barrier, stopped: Stopped, places: Sequence[Position], points: Sequence[Position]
) -> list[int]:
    """Return the partitions that will never reach a barrier [C854].

    Args:
        points: a read point of each partition that existed after the broadcast had finished.
    """
    return [
        number
        for number in lacking(barrier, stopped)
        if number >= len(points) or (number < len(places) and places[number] >= points[number])
    ]


def is_settling(place: Position, created_tick: int) -> bool:
    """Whether what follows ``place`` in an added partition must wait for the older ones [C855]."""
    return place.tick < created_tick + SETTLING_US


def may_pass(
    number: int, points: Sequence[Position], places: Sequence[Position], stopped: Stopped
) -> bool:
    """Whether an added partition may go on with what had arrived before ``points`` were taken."""
    return all(
        places[older] >= points[older] or max(awaited(older, stopped), default=-1) >= number
        for older in range(number)
    )
