"""A restore forgets a segment that has just been opened, while its writer keeps running [L43].

Any step of the writer may be delayed. A rival takes the log over if it finds no block. The two must
never both use the next seq, and a writer that is not delayed must never need the metadata.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.log.rules.staleness import RESTORE_MS, may_be_forgotten

STEP_MS = RESTORE_MS // 3


class State(NamedTuple):
    """The writer's progress with the segment's first block, and that of the restore."""

    unconfirmed_ms: int = 0
    down_ms: int | None = None
    was_delayed: bool = False
    is_sent: bool = False
    is_durable: bool = False
    is_acknowledged: bool = False
    has_rival: bool = False


@dataclass(frozen=True, kw_only=True)
class EmptySegmentModel(Model[State]):
    """The fields are the rules that a mutant may replace."""

    sends_empty_block: bool = True
    holds_late_block: bool = True
    gives_up: bool = False

    def starts(self) -> list[State]:
        return [State()]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield "time passes", self._later(state)
        if state.down_ms is None:
            yield "the restore begins", state._replace(down_ms=0)
        if state.down_ms == RESTORE_MS and not state.is_durable:
            yield "a rival finds no evidence", state._replace(has_rival=True)
        if not _must_ask(state):
            yield "the block is sent", state._replace(is_sent=True)
        elif state.down_ms is None or self.gives_up:
            yield "the writer trusts its segment", state._replace(unconfirmed_ms=0)
        if state.is_sent:
            yield "the block is stored", state._replace(is_durable=True)
        if state.is_durable and not (self.holds_late_block and _must_ask(state)):
            yield "the block is acknowledged", state._replace(is_acknowledged=True)

    def _later(self, state: State) -> State:
        is_due = state.is_sent or (self.sends_empty_block and state.unconfirmed_ms >= 2 * STEP_MS)
        return state._replace(
            unconfirmed_ms=min(RESTORE_MS, state.unconfirmed_ms + STEP_MS),
            down_ms=None if state.down_ms is None else min(RESTORE_MS, state.down_ms + STEP_MS),
            was_delayed=state.was_delayed or (is_due and not state.is_acknowledged),
        )

    def fault(self, state: State) -> str | None:
        if state.has_rival and state.is_acknowledged:
            return "a seq is used twice"
        if _must_ask(state) and not state.was_delayed:
            return "an idle writer depends on the metadata"
        return None


def _must_ask(state: State) -> bool:
    return may_be_forgotten(state.unconfirmed_ms, has_evidence=state.is_acknowledged)
