"""One key under producers, a reader and compaction, while its channel grows from 1 to 3 partitions.

Batches and the orders to cut may be delayed for any time, and the coordinator may be replaced. The
producer has several values in flight, and the last value is a tombstone.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.values import GrowthCut

MOST, TOMBSTONE, NEVER = 3, 3, 99

Log = tuple[int, ...]  # a value, or the negated number of a cut


class Batch(NamedTuple):
    """A value on its way to a leader. ``after`` is the value before it in its session, or 0."""

    value: int
    divided_by: int
    after: int


class State(NamedTuple):
    """``ordered`` has the numbers for which any coordinator has sent orders to cut."""

    logs: tuple[Log, ...] = ((),) * MOST
    published: int = 1
    growing_to: int = 0
    ordered: frozenset[int] = frozenset()
    issued: int = 0
    divided_by: int = 1
    unanswered: tuple[int, ...] = ()
    is_outdated: bool = False
    wire: frozenset[Batch] = frozenset()
    known: int = 1
    places: tuple[int, ...] = (0,) * MOST
    read: tuple[int, ...] = ()


def cuts_of(log: Log) -> list[GrowthCut]:
    offsets = (sum(one > 0 for one in log[:seq]) for seq in range(len(log)))
    found = zip(log, range(len(log)), offsets, strict=True)
    return [GrowthCut(-entry, seq, offset) for entry, seq, offset in found if entry < 0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    refusal_of: Callable[[int, growth.Cuts, str], object] = growth.refusal_of
    may_hand_out: Callable[[int, int, int], bool] = growth.may_hand_out
    tombstones_kept_from: Callable[[growth.Cuts, int], int] = growth.tombstones_kept_from
    publishes_last: bool = True
    stores_its_plan: bool = True
    cuts_added: bool = True
    waits_for_answers: bool = True


RULES = Rules()


class KeyOrderModel(Model[State]):
    """``homes`` has the key's partition among one, two and three."""

    def __init__(self, rules: Rules = RULES, homes: tuple[int, ...] = (0, 1, 2)) -> None:
        self.rules, self.homes = rules, homes

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{move}   [logs {after.logs}, read {after.read}]"

    def fault(self, state: State) -> str | None:
        stored = [entry for log in state.logs for entry in log if entry > 0]
        if len(stored) > len(set(stored)):
            return "C962: a value is stored twice"
        if state.read != tuple(range(1, len(state.read) + 1)):
            return "C963: a reader gets a key's values out of order"
        counts = [growth.last_count(cuts_of(log)) for log in state.logs[: state.published]]
        is_abandoned = not state.growing_to and max(counts) > state.published
        if is_abandoned:
            return "C960: producers and readers wait for a growth that nobody finishes"
        for log in state.logs:
            values = [entry for entry in log if entry > 0]
            kept_from = self.rules.tombstones_kept_from(cuts_of(log), NEVER)
            if TOMBSTONE in values[:kept_from] and len(values) < len(stored):
                return "C964: compaction may revive a deleted key"
        return None

    def moves(self, state: State) -> Iterator[tuple[Any, State]]:
        yield from self._coordinate(state)
        yield from self._produce(state)
        for batch in state.wire:
            home = self.homes[batch.divided_by - 1]
            log = state.logs[home]
            follows = batch.value not in log and (not batch.after or batch.after in log)
            if follows and not self.rules.refusal_of(batch.divided_by, cuts_of(log), "c"):
                yield f"{batch} is written", _appended(state, home, batch.value)
        yield from self._read(state)

    def _coordinate(self, state: State) -> Iterator[tuple[Any, State]]:
        goal, counts = state.growing_to, [growth.last_count(cuts_of(log)) for log in state.logs]
        for count in range(max(state.published, goal) + 1, MOST + 1):
            ordered = state.ordered | {count}
            yield f"a growth to {count} begins", state._replace(growing_to=count, ordered=ordered)
        for count in state.ordered:
            for number in range(count if self.rules.cuts_added else count - 1):
                if counts[number] < count:
                    yield f"{number} is cut for {count}", _appended(state, number, -count)
        due = counts[: goal if self.rules.cuts_added else goal - 1]
        if goal and (min(due) >= goal or not self.rules.publishes_last):
            yield f"{goal} is published", state._replace(published=goal, growing_to=0)
        if goal and not self.rules.stores_its_plan:
            yield "the coordinator is replaced", state._replace(growing_to=0)

    def _produce(self, state: State) -> Iterator[tuple[Any, State]]:
        waiting, count = state.unanswered, state.divided_by
        log = state.logs[self.homes[count - 1]]
        if state.issued < TOMBSTONE and not state.is_outdated:
            batch = Batch(state.issued + 1, count, waiting[-1] if waiting else 0)
            sent = state._replace(issued=batch.value, unanswered=(*waiting, batch.value))
            yield f"{batch} is sent", sent._replace(wire=state.wire | {batch})
        if waiting and waiting[0] in log:
            yield f"{waiting[0]} is acknowledged", state._replace(unanswered=waiting[1:])
        elif waiting and self.rules.refusal_of(count, cuts_of(log), "c"):
            yield f"{waiting[0]} is refused", state._replace(is_outdated=True)
        if count < state.published and (state.is_outdated or not self.rules.waits_for_answers):
            pairs = zip(waiting, (0, *waiting), strict=False)
            again = {Batch(value, state.published, after) for value, after in pairs}
            moved = state._replace(divided_by=state.published, is_outdated=False)
            yield "the producer follows", moved._replace(wire=state.wire | again)
        for other in () if waiting else (1, *state.ordered):
            if other <= state.published:
                yield f"a producer that knows {other} goes on", state._replace(divided_by=other)

    def _read(self, state: State) -> Iterator[tuple[Any, State]]:
        if state.known < state.published:
            yield "the reader learns of the growth", state._replace(known=state.published)
        logs, places = state.logs[: state.known], state.places
        passed = [growth.count_at(cuts_of(log), places[at]) for at, log in enumerate(logs)]
        for number, log in enumerate(logs):
            if places[number] == len(log):
                continue
            moved = (*places[:number], places[number] + 1, *places[number + 1 :])
            if (entry := log[places[number]]) < 0:
                yield f"the reader passes a cut in {number}", state._replace(places=moved)
            elif self.rules.may_hand_out(passed[number], min(passed), state.known):
                read = (*state.read, entry)
                yield f"the reader gets {entry}", state._replace(places=moved, read=read)


def _appended(state: State, number: int, entry: int) -> State:
    logs = state.logs
    return state._replace(logs=(*logs[:number], (*logs[number], entry), *logs[number + 1 :]))


_MUTATED = {
    "a leader takes an old number beyond its cut": Rules(refusal_of=lambda *_: None),
    "a number is published before all cuts": Rules(publishes_last=False),
    "a growth is forgotten with its coordinator": Rules(stores_its_plan=False),
    "added partitions get no cut": Rules(cuts_added=False),
    "a write of unknown outcome is sent to the new partition": Rules(waits_for_answers=False),
    "a reader does not wait at a cut": Rules(may_hand_out=lambda count, _, known: count <= known),
    "tombstones beyond a cut are removed": Rules(tombstones_kept_from=lambda _, offset: offset),
}
_RETURNING = (0, 1, 0)

WORLDS = (
    cases.World(name="a key moves twice", make=KeyOrderModel),
    cases.World(
        name="a key moves away and back",
        make=partial(KeyOrderModel, RULES, _RETURNING),
        is_large=True,
    ),
)
MUTANTS = (
    *(cases.Mutant(name=name, make=partial(KeyOrderModel, one)) for name, one in _MUTATED.items()),
    cases.Mutant(
        name="a reader overlooks a partition that it does not know yet",
        make=partial(
            KeyOrderModel, Rules(may_hand_out=lambda count, least, _: count <= least), _RETURNING
        ),
    ),
)
