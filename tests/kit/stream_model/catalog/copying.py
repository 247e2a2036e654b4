"""Two requests of a member bring its copy of the catalog up to date at the same time [C172].

Channels come and go meanwhile, the coordinator changes, and replies arrive in any order.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.channels import catalog
from woodpecker.streaming.core.channels.catalog import CatalogVersion, ChangeList

NAMES = ("a", "b")
MOST_CHANGES = 2
Names = frozenset[str]


class Reply(NamedTuple):
    """One change, on its way to the member."""

    since: CatalogVersion
    until: CatalogVersion
    latest: CatalogVersion
    starts_empty: bool
    changed: Names
    existing: Names


class Call(NamedTuple):
    """A request that began when the catalog had gone through ``begun`` changes."""

    begun: int
    reply: Reply


class State(NamedTuple):
    """Every state that the catalog has had, the coordinator's list, and the member."""

    history: tuple[Names, ...] = (frozenset(NAMES),)
    epoch: int = 1
    listed: tuple[str, ...] = NAMES
    copy: Names = frozenset()
    version: CatalogVersion = CatalogVersion()
    latest: int = 0
    calls: frozenset[Call] = frozenset()
    problem: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    can_apply: Callable[..., bool] = catalog.can_apply
    is_complete: Callable[..., bool] = catalog.is_complete
    starts_empty: bool = True


RULES = Rules()


class CopyingModel(Model[State]):
    """One member under ``rules``."""

    def __init__(self, rules: Rules = RULES) -> None:
        self.rules = rules

    def starts(self) -> list[State]:
        return [State()]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [catalog {sorted(after.history[-1])}, copy {sorted(after.copy)}]"

    def fault(self, state: State) -> str | None:
        return state.problem

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        now = state.history[-1]
        for name in NAMES if len(state.history) <= MOST_CHANGES else ():
            history, listed = (*state.history, now ^ {name}), (*state.listed, name)
            yield f"{name} is created or deleted", state._replace(history=history, listed=listed)
        if state.epoch == 1:
            yield "an election", state._replace(epoch=2, listed=tuple(sorted(now)))
        if len(state.calls) <= 1:
            yield "a request begins", _ask(state, len(state.history) - 1)
        for call in state.calls:
            rest = state._replace(calls=state.calls - {call})
            yield f"the reply up to {call.reply.until} arrives", self._receive(rest, call)

    def _receive(self, state: State, call: Call) -> State:
        reply = call.reply
        if self.rules.can_apply(state.version, reply.since, reply.until):
            kept = frozenset() if reply.starts_empty and self.rules.starts_empty else state.copy
            copy = (kept - reply.changed) | reply.existing
            state = state._replace(copy=copy, version=reply.until, latest=reply.latest.changes)
        if not self.rules.is_complete(state.version, state.latest, reply.latest):
            return _ask(state, call.begun)
        if state.copy in state.history[call.begun :]:
            return state
        return state._replace(problem="the catalog was never like the copy during this request")


def _ask(state: State, begun: int) -> State:
    changes, since = ChangeList(state.epoch, state.listed), state.version
    names, until = changes.after(since, 1)
    changed = frozenset(names)
    existing = changed & state.history[-1]
    reply = Reply(since, until, changes.version, not changes.reaches(since), changed, existing)
    return state._replace(calls=state.calls | {Call(begun, reply)})
