"""Processes that hear one another, or not, and who leads them: "hearing".

Connections between any two are lost and come back, a wall refuses them though both live, processes die. A stand-by
that does not reach the leader asks the others, and may stand early, by ``streaming/core/cluster/election.py``. Time is left
out, but for sessions: when one has passed, each may stand early again, and the record of a leader that died has
stood still.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import combinations
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core.cluster.election import REFUSALS, may_stand_early
from woodpecker.streaming.core.cluster.reachability import SILENT_MS

SESSION_MS = 1.0
Pair = tuple[int, int]


class State(NamedTuple):
    """``silent``: pairs that do not hear each other; ``refused``: those whose connections a wall refuses.

    ``early``: who has stood early in this session, as often as it did.
    """

    alive: tuple[bool, ...]
    leader: int = 0
    silent: frozenset[Pair] = frozenset()
    refused: frozenset[Pair] = frozenset()
    early: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    judge: Callable[..., bool] = may_stand_early


RULES = Rules()


def judged_by_one_ear(
    refusals: int, silent_ms: float, words: Sequence[bool | None], **facts: Any
) -> bool:
    """Mutant: our own ear is enough."""
    return may_stand_early(refusals, silent_ms, [False] if silent_ms else words, **facts)


def judged_alone(
    refusals: int, silent_ms: float, words: Sequence[bool | None], **facts: Any
) -> bool:
    """Mutant: who gives no word agrees."""
    return may_stand_early(refusals, silent_ms, [bool(word) for word in words], **facts)


def judged_by_the_worst_word(
    refusals: int, silent_ms: float, words: Sequence[bool | None], **facts: Any
) -> bool:
    """Mutant: whoever hears the leader is not listened to."""
    return may_stand_early(refusals, silent_ms, [None if word else word for word in words], **facts)


def judged_always(*seen: Any, **facts: Any) -> bool:
    """Mutant: as often as it likes."""
    facts["since_early_ms"] = SESSION_MS
    return may_stand_early(*seen, **facts)


class HearingModel(Model[State]):
    """``count`` members, of which ``0`` leads at first; at most one dies."""

    def __init__(self, count: int, *, rules: Rules = RULES) -> None:
        self.count = count
        self.rules = rules

    def starts(self) -> list[State]:
        return [State(alive=(True,) * self.count, early=(0,) * self.count)]

    def fault(self, state: State) -> str | None:
        return "one deposes leaders again and again" if max(state.early) > 1 else None

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{move}   [leads: {after.leader}]"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for pair in combinations(range(self.count), 2):
            yield f"{pair} lose each other, or not", state._replace(silent=state.silent ^ {pair})
            yield f"a wall between {pair}, or none", state._replace(refused=state.refused ^ {pair})
        if all(state.alive):
            for me in range(self.count):
                yield f"{me} dies", state._replace(alive=_with(state.alive, me, value=False))
        yield "a session passes", state._replace(early=(0,) * self.count)
        for me in range(self.count):
            if state.alive[me] and me != state.leader:
                yield from self._stands(state, me)

    def _stands(self, state: State, me: int) -> Iterator[tuple[str, State]]:
        leader = state.leader
        if not state.alive[leader]:
            yield f"{me} sees the record stand still, and leads", state._replace(leader=me)
        is_refused = (not state.alive[leader]) or _pair(me, leader) in state.refused
        is_silent = not is_refused and _pair(me, leader) in state.silent
        others = [other for other in range(self.count) if other not in (me, leader)]
        words = [self._word(state, me, other) for other in others]
        may_stand = self.rules.judge(
            REFUSALS if is_refused else 0,
            SILENT_MS if is_silent else 0.0,
            words if is_silent else (),
            since_early_ms=0.0 if state.early[me] else SESSION_MS,
            ttl_ms=SESSION_MS,
        )
        if not may_stand:
            return
        if is_silent and 2 * (1 + words.count(False)) <= self.count:
            raise Broken("a leader is deposed by those who are cut off", move=f"{me} stands")
        if is_silent and True in words:
            raise Broken("a leader is deposed that others hear", move=f"{me} stands")
        early = _with(state.early, me, value=state.early[me] + 1)
        yield f"{me} stands early", state._replace(leader=me, early=early)

    def _word(self, state: State, me: int, other: int) -> bool | None:
        """What ``other`` says of the leader to ``me``."""
        if not state.alive[other] or not _hears(state, me, other):
            return None
        return state.alive[state.leader] and _hears(state, other, state.leader)


def _pair(one: int, other: int) -> Pair:
    return min(one, other), max(one, other)


def _hears(state: State, one: int, other: int) -> bool:
    return _pair(one, other) not in state.silent | state.refused


def _with(values: tuple[Any, ...], index: int, *, value: Any) -> tuple[Any, ...]:
    return (*values[:index], value, *values[index + 1 :])


def can_be_led(_model: HearingModel, state: State) -> bool:
    """Somebody who lives leads."""
    return state.alive[state.leader]


def _mutant(name: str, count: int, judge: Callable[..., bool]) -> cases.Mutant:
    rules = replace(RULES, judge=judge)
    return cases.Mutant(name=name, make=partial(HearingModel, count, rules=rules))


HEARING = cases.Part(
    name="hearing",
    worlds=tuple(
        cases.World(name=f"{count} members", make=partial(HearingModel, count), goal=can_be_led)
        for count in (2, 3)
    ),
    mutants=(
        _mutant("our own ear is enough", 2, judged_by_one_ear),
        _mutant("who gives no word agrees", 3, judged_alone),
        _mutant("who hears the leader does not count", 5, judged_by_the_worst_word),
        _mutant("stand early as often as you like", 2, judged_always),
    ),
)
