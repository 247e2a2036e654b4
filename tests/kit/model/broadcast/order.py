"""A model of barriers whose steps overlap, and which must reach two partitions in one order [C825].

``model.py`` shows that only the newest coordinator takes ids, which is assumed here. A replaced
coordinator continues with the ids that it has. A request may arrive at any later time and more than
once, and its leader may stop at any of its copies.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import broadcasts

PARTITIONS = (0, 1)
LISTED, PENDING, TOMBSTONE = "listed", "pending", "tombstone"


class Due(NamedTuple):
    """A barrier that a coordinator does not know to be in a partition."""

    number: int
    is_ready: bool = False

    @property
    def orders(self) -> frozenset[str]:
        """All barriers share one order."""
        return frozenset({"barriers"})


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderRules:
    """The rules in force. Mutants replace some of them."""

    sendable: Callable[[Iterable[Due]], Sequence[Due]] = broadcasts.sendable
    stops_at_a_refusal: bool = True
    waits_for_the_reply: bool = True  # before a copy stops holding back later ones
    takes_over_first: bool = True  # a new coordinator does so before it takes an id
    buries: bool = True  # a listed id without a record gets a tombstone


class World(NamedTuple):
    """The complete state of the model. The last of the coordinators leads."""

    records: tuple[str, ...] = ()  # by id
    logs: tuple[tuple[int, ...], ...] = ((),) * len(PARTITIONS)
    sent: frozenset[tuple[int, tuple[int, ...]]] = frozenset()  # partition, ids
    coordinators: tuple[tuple[tuple[Due, ...], ...], ...] = (((),) * len(PARTITIONS),)


Step = tuple[str, World]


class OrderModel(Model[World]):
    """Generates the moves of so many barriers and coordinators, and checks each state."""

    def __init__(self, barriers: int, coordinators: int, rules: OrderRules = OrderRules()) -> None:
        self._barriers = barriers
        self._coordinators = coordinators
        self._rules = rules

    def starts(self) -> Iterable[World]:
        yield World()

    def fault(self, state: World) -> str | None:
        first, second = state.logs
        if [one for one in first if one in second] != [one for one in second if one in first]:
            return "two barriers differ in their order"
        return None

    def is_good(self, state: World) -> bool:
        """Every barrier is in all partitions, or has never begun."""
        begun = {number for number, what in enumerate(state.records) if what != TOMBSTONE}
        return len(state.records) == self._barriers and all(set(log) == begun for log in state.logs)

    def moves(self, state: World) -> Iterator[Step]:
        if (number := len(state.records)) < self._barriers:
            lines = tuple((*line, Due(number)) for line in state.coordinators[-1])
            listed = state._replace(
                records=(*state.records, LISTED), coordinators=(*state.coordinators[:-1], lines)
            )
            yield f"the newest coordinator takes id {number}", listed
        if len(state.coordinators) < self._coordinators:
            yield "a new coordinator takes over", self._taken_over(state)
        for who in range(len(state.coordinators)):
            for partition in PARTITIONS:
                for text, after in self._works(state, who, partition):
                    yield f"coordinator {who}, partition {partition}: {text}", after
        for partition, numbers in sorted(state.sent):
            yield from self._arrives(state, partition, numbers)

    def _taken_over(self, world: World) -> World:
        records = world.records
        if self._rules.buries:
            records = tuple(TOMBSTONE if what == LISTED else what for what in records)
        found = [Due(number) for number, what in enumerate(records) if what == PENDING]
        line = tuple(found) if self._rules.takes_over_first else ()
        lines = (line,) * len(PARTITIONS)
        return world._replace(records=records, coordinators=(*world.coordinators, lines))

    def _works(self, world: World, who: int, partition: int) -> Iterator[Step]:
        line = world.coordinators[who][partition]

        def with_line(new: Iterable[Due]) -> World:
            lines = _put(world.coordinators[who], partition, tuple(new))
            return world._replace(coordinators=_put(world.coordinators, who, lines))

        for at, (number, is_ready) in enumerate(line):
            what = world.records[number]
            if what == LISTED:
                yield (
                    f"{number} begins",
                    world._replace(records=_put(world.records, number, PENDING)),
                )
            elif what == PENDING and not is_ready:
                # One partition may be ready before the other, as after a refusal that parks it.
                yield f"{number} is ready", with_line(_put(line, at, Due(number, is_ready=True)))
            elif what == TOMBSTONE or number in world.logs[partition]:
                yield f"{number} is no longer due", with_line(line[:at] + line[at + 1 :])
        if numbers := tuple(due.number for due in self._rules.sendable(line)):
            after = world
            if not self._rules.waits_for_the_reply:
                after = with_line(due for due in line if due.number not in numbers)
            yield f"sends {numbers}", after._replace(sent=world.sent | {(partition, numbers)})

    def _arrives(self, world: World, partition: int, numbers: tuple[int, ...]) -> Iterator[Step]:
        log = world.logs[partition]
        new = [number for number in numbers if number not in log]
        for number in new[:1] if self._rules.stops_at_a_refusal else new:
            logs = _put(world.logs, partition, (*log, number))
            yield f"partition {partition} has {number}", world._replace(logs=logs)


def _put[T](items: tuple[T, ...], at: int, item: T) -> tuple[T, ...]:
    return (*items[:at], item, *items[at + 1 :])
