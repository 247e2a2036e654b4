"""A sink copies a tombstone, or stops at a gap [C327], [C328]. Part "stream-sink-tombstones".

The channel has a value at seq 0, which the table has, and then the tombstone and another message. A
sink reads one message at a time, and asks where the removed tombstones end before it keeps what it
has read. Compaction decides to remove the tombstone, and records that at any later time.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.removal import Limit
from woodpecker.tables.iceberg.core.progress import misses_tombstone

TOMBSTONE, END = 1, 3
_AFTER_TOMBSTONE = (TOMBSTONE, 1)


class State(NamedTuple):
    """``unchecked`` is the seq of the message that the sink has received and not yet kept."""

    committed: int = 1
    in_table: bool = False
    held: int = 1
    place: int = 1
    in_rows: bool = False
    unchecked: int | None = None
    has_stopped: bool = False
    was_released: bool = False
    is_doomed: bool = False
    is_removed: bool = False
    was_removed: bool = False  # when the sink last asked for the channel's ends
    was_rolled_back: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    keeps: Callable[[Limit, tuple[int, int], int], bool] = Limit.keeps
    misses_tombstone: Callable[..., bool] = misses_tombstone
    checks_after_read: bool = True
    records_removal: bool = True


class TombstoneModel(Model[State]):
    """An operator may delete the sink's subscription at any time."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if state.committed > TOMBSTONE and not state.in_table:
            return "the table has passed a tombstone that it lacks"
        if state.has_stopped and not (state.was_released or state.was_rolled_back):
            return "a sink has a gap although its subscription holds the tombstone"
        return None

    def is_finished(self, state: State) -> bool:
        """Return whether the sink has committed everything, or has reported a gap."""
        return state.committed == END or state.has_stopped

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if not state.has_stopped:
            yield from self._of_sink(state)
        yield "the subscription is deleted", state._replace(was_released=True)
        hold = Limit() if state.was_released else Limit((state.held, 0))
        if not self._rules.keeps(hold, _AFTER_TOMBSTONE, TOMBSTONE + 1):
            yield "compaction decides to remove the tombstone", state._replace(is_doomed=True)
        if state.is_doomed:
            yield "the tombstone is removed", state._replace(is_removed=True)
        if not state.was_rolled_back:
            before = state._replace(committed=1, in_table=False, held=1, was_rolled_back=True)
            yield "the table is rolled back", _restarted(before)

    def _of_sink(self, state: State) -> Iterator[tuple[str, State]]:
        yield "the sink asks for the ends", state._replace(was_removed=state.is_removed)
        yield "the sink is killed", _restarted(state)
        yield "the subscription moves", state._replace(held=state.committed)
        if state.unchecked is not None:
            if self._has_gap(state):
                yield "the sink stops at a gap", state._replace(has_stopped=True)
            else:
                in_rows = state.in_rows or state.unchecked == TOMBSTONE
                after = state._replace(place=state.unchecked + 1, in_rows=in_rows, unchecked=None)
                yield "the sink keeps what it has read", after
            return
        yield "the sink commits", state._replace(committed=state.place, in_table=state.in_rows)
        if state.place < END:
            seq = state.place + (state.place == TOMBSTONE and state.is_removed)
            yield f"the sink receives message {seq}", state._replace(unchecked=seq)

    def _has_gap(self, state: State) -> bool:
        is_removed = state.is_removed if self._rules.checks_after_read else state.was_removed
        end = _AFTER_TOMBSTONE if is_removed and self._rules.records_removal else (0, 0)
        return self._rules.misses_tombstone((state.place, 0), end, None)


def _restarted(state: State) -> State:
    return state._replace(place=state.committed, in_rows=state.in_table, unchecked=None)


_MUTANTS = {
    "compaction does not wait for a sink": Rules(keeps=lambda *_: False),
    "the removal of a tombstone is not recorded": Rules(records_removal=False),
    "a sink asks for removed tombstones only before it reads": Rules(checks_after_read=False),
    "a sink does not ask for removed tombstones": Rules(misses_tombstone=lambda *_: False),
}

SINK_TOMBSTONES = cases.Part(
    name="stream-sink-tombstones",
    worlds=(
        cases.World(
            name="a sink, compaction and a rollback",
            make=partial(TombstoneModel, Rules()),
            goal=TombstoneModel.is_finished,
        ),
    ),
    mutants=tuple(
        cases.Mutant(name=name, make=partial(TombstoneModel, rules))
        for name, rules in _MUTANTS.items()
    ),
)
