"""Keeps what was measured in each log, and bounds the number of names that are shown."""

import heapq
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.node.leader import PchannelLeader

OTHERS = "(others)"  # no topic can have this name
NAME_MAX_CHARS = 255  # the name of a Kafka group may have 32,767
STEPS_A_TURN = 500

Labels = tuple[str, ...]
Reading = Mapping[Labels, int]


def choose(weights: Reading, before: frozenset[Labels], limit: int) -> frozenset[Labels]:
    """Return the ``limit`` heaviest names.

    A name that was chosen ``before`` counts double. Otherwise names of similar weight would take
    turns, and each turn would interrupt a series.
    """
    if len(weights) <= limit:
        return frozenset(weights)

    def rank(name: Labels) -> int:
        return 2 * weights[name] + 1 if name in before else weights[name]

    return frozenset(heapq.nlargest(limit, weights, key=rank))


def shown_as(name: Labels, named: frozenset[Labels]) -> Labels:
    """Return the labels under which a name is counted."""
    return name if name in named else (OTHERS,) * len(name)


def summed(readings: Iterable[Reading], named: frozenset[Labels]) -> Reading:
    """Add up readings by name, with one sum for all names that are not in ``named``."""
    total = Counter[Labels]()
    for reading in readings:
        for name, value in reading.items():
            total[shown_as(name, named)] += value
    return total


def highest(readings: Iterable[Reading], named: frozenset[Labels]) -> Reading:
    """Like ``summed``, but keep the highest value of each name."""
    found: dict[Labels, int] = {}
    for reading in readings:
        for name, value in reading.items():
            shown = shown_as(name, named)
            found[shown] = max(found.get(shown, value), value)
    return found


class Turns:
    """Lets other tasks run during a long count."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._steps = 0

    async def step(self, steps: int = 1) -> None:
        """Count work, and give up the event loop when a turn's worth is done."""
        self._steps += steps
        if self._steps >= STEPS_A_TURN:
            self._steps = 0
            await self._runtime.sleep_ms(0)


class Board:
    """The newest readings of one gauge, by the leader in which they were taken.

    Attributes:
        named: the names that have a series of their own.
    """

    def __init__(self, limit: int, runtime: Runtime) -> None:
        self.named = frozenset[Labels]()
        self._limit = limit
        self._turns = Turns(runtime)
        self._readings: Mapping[PchannelLeader, Reading] = {}

    async def publish(self, readings: Mapping[PchannelLeader, Reading]) -> None:
        """Replace all readings. They must not change afterwards, because a thread reads them."""
        weights = Counter[Labels]()
        for reading in readings.values():
            for name, value in reading.items():
                weights[name] += value
                await self._turns.step()
        self.show(readings, choose(weights, self.named, self._limit))

    def show(self, readings: Mapping[PchannelLeader, Reading], named: frozenset[Labels]) -> None:
        """Like ``publish``, for a caller that has chosen the names."""
        self.named, self._readings = named, readings

    def current(self) -> Sequence[Reading]:
        """Return the readings of the leaders that still serve, so that no log counts twice."""
        return [reading for leader, reading in self._readings.items() if leader.refusal is None]
