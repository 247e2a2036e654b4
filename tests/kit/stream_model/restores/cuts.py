"""A cut holds everything that was confirmed before any part of it was sent [C223] to [C226].

A client makes four changes, each after it has learnt of the one before: to two logs, to a record of
the coordinator and to a record that others write. Meanwhile a backup takes its steps. Pauses may
expire, log ``a`` may get a new leader while the old one still answers, and the coordinator may be
replaced while the old one still answers.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import permutations
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.cut import as_at_cut, moved

LOGS = ("a", "b")
CHANNEL, USERS = "channel", "users"
STEPS = (
    "read users", "first a", "first b", "keep", "second a", "second b", "read channel",
    "reread users", "return earlier", "check epoch",
)  # fmt: skip
NEW_TERM = "term"

End = frozenset[str]  # what a log has confirmed: the client's change, and a new leader's record


class State(NamedTuple):
    """The client's progress, the service, and what the backup has found.

    Attributes:
        sent, confirmed: the changes that are durable, and those that the service has confirmed.
        stale: the end that the replaced leader of ``a`` knows.
        earlier: None until the coordinator keeps earlier values.
        is_healthy: whether nothing has happened that may cost the cut.
    """

    order: tuple[str, ...]
    sent: frozenset[str] = frozenset()
    confirmed: frozenset[str] = frozenset()
    paused: frozenset[str] = frozenset()
    stale: End | None = None
    earlier: tuple[tuple[str, bool], ...] | None = None
    is_replaced: bool = False
    is_healthy: bool = True
    found: tuple[object, ...] = ()


@dataclass(frozen=True, kw_only=True)
class CutModel(Model[State]):
    """Mutants replace the fields."""

    steps: tuple[str, ...] = STEPS
    moved: Callable[[Mapping[str, object], Mapping[str, object]], list[str]] = moved
    as_at_cut: Callable[..., Mapping[str, object]] = as_at_cut
    pauses: bool = True
    hides_from_readers: bool = True
    proves: bool = True
    checks_epoch: bool = True
    checks_users: bool = True

    def starts(self) -> list[State]:
        return [State(order) for order in permutations((*LOGS, CHANNEL, USERS))]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if len(state.found) == len(self.steps):
            return
        yield from self._client(state)
        for step, (found, after) in self._backup(state):
            yield step, after._replace(found=(*state.found, found))
        harmed = state._replace(is_healthy=False)
        for log in sorted(state.paused):
            yield f"the pause of {log} expires", harmed._replace(paused=state.paused - {log})
        if state.stale is None:
            stale = _end(state, "a")
            yield "a gets a new leader", harmed._replace(stale=stale, paused=state.paused - {"a"})
        if not state.is_replaced:
            yield "the coordinator is replaced", harmed._replace(is_replaced=True)

    def _client(self, state: State) -> Iterator[tuple[str, State]]:
        for name in sorted(state.sent - state.confirmed - state.paused):
            yield f"{name} is confirmed", state._replace(confirmed=state.confirmed | {name})
        is_known = state.sent == state.confirmed or not self.hides_from_readers
        if is_known and len(state.sent) < len(state.order):
            name = state.order[len(state.sent)]
            after = state._replace(sent=state.sent | {name})
            if name == CHANNEL and state.earlier is not None and not state.is_replaced:
                after = after._replace(earlier=((CHANNEL, False),))
            if name == USERS and state.found:
                after = after._replace(is_healthy=False)
            yield f"{name} is written", after

    def _backup(self, state: State) -> Iterator[tuple[str, tuple[object, State]]]:
        step = self.steps[len(state.found)]
        verb, _, name = step.partition(" ")
        if verb in ("first", "second"):
            is_pausing = verb == "first" and self.pauses
            paused = state.paused | {name} if is_pausing else state.paused - {name}
            yield step, (_end(state, name), state._replace(paused=paused))
            if name == "a" and state.stale is not None and (verb == "first" or not self.proves):
                yield f"{step}, at the replaced leader", (state.stale, state)
        elif verb == "keep":
            yield step, (None, state._replace(earlier=()))
        else:
            others = {"earlier": state.earlier, "epoch": state.is_replaced}
            yield step, (others.get(name, name in state.sent), state)

    def fault(self, state: State) -> str | None:
        if len(state.found) < len(self.steps):
            return None
        held = self._cut(dict(zip(self.steps, state.found, strict=True)))
        if held is None:
            return "a healthy service gives no cut" if state.is_healthy else None
        for cause, effect in zip(state.order, state.order[1:], strict=False):
            if effect in held and cause not in held:
                return f"the cut has {effect}, but not {cause}, which came before"
        return None

    def _cut(self, found: Mapping[str, object]) -> set[str] | None:
        """Return the changes that the backup holds, or None if it has no cut."""
        first, second = ({log: found[f"{n} {log}"] for log in LOGS} for n in ("first", "second"))
        if (
            self.moved(first, second)
            or (self.checks_epoch and found["check epoch"])
            or (self.checks_users and found["read users"] != found["reread users"])
        ):
            return None
        earlier = found["return earlier"]
        assert isinstance(earlier, tuple)
        read = {CHANNEL: found["read channel"], USERS: found["reread users"]}
        held = {name for name, is_there in self.as_at_cut(read, dict(earlier)).items() if is_there}
        return held | {
            log for log, end in second.items() if isinstance(end, frozenset) and log in end
        }


def _end(state: State, log: str) -> End:
    has_new_term = log == "a" and state.stale is not None
    return state.confirmed & {log} | ({NEW_TERM} if has_new_term else set())


def moving(step: str, before: str) -> tuple[str, ...]:
    """Return the steps of a faulty backup, which takes one of them at another time."""
    others = [one for one in STEPS if one != step]
    at = others.index(before)
    return (*others[:at], step, *others[at:])
