"""Processes that want the name of one that may live: "joining".

One name, its record, and processes that start one after another: a cloned disk started beside the original, a restart,
a second machine given the same ``--name``. Each reads the record, asks the address there, perhaps watches the record
for a session, and takes the name by a compare-and-swap. Between its steps all others go on: they crash, say goodbye,
come back. A connection may be lost at any time; a loopback address on record is, to others, their own machine.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Broken, Model

from woodpecker.streaming.core.cluster.joining import Answer, MemberPresence, standing

NOBODY = -1
SESSION_MS = 1.0


class Phase(Enum):
    """Of one process."""

    OUT = auto()  # not started yet
    LOOKED = auto()  # it has read the record
    WATCHING = auto()  # no clear answer came
    FREE = auto()  # it takes the one on record for gone
    TAKEN = auto()  # the record is its own; nobody is answered yet
    SERVES = auto()
    ENDED = auto()


class Process(NamedTuple):
    """One of them; ``seen``: version of the record that it judges by."""

    phase: Phase = Phase.OUT
    seen: int = 0


class State(NamedTuple):
    """``version`` grows with each write of the record."""

    processes: tuple[Process, ...]
    holder: int = NOBODY
    is_up: bool = False
    version: int = 0


def judged(answer: Answer, *, is_up: bool, still_ms: float, is_loopback: bool) -> MemberPresence:
    """The rule."""
    return standing(
        is_up=is_up,
        answer=answer,
        is_far_loopback=is_loopback,
        still_ms=still_ms,
        session_ms=SESSION_MS,
    )


def judged_without_watching(answer: Answer, **facts: Any) -> MemberPresence:
    """Mutant: who does not answer is gone."""
    facts["still_ms"] = SESSION_MS
    return judged(answer, **facts)


def judged_by_any_refusal(answer: Answer, **facts: Any) -> MemberPresence:
    """Mutant: a refused connection settles it, to whichever machine it went."""
    return judged(answer, **(facts | {"is_loopback": False}))


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace."""

    judge: Callable[..., MemberPresence] = judged
    takes_what_it_judged: bool = True  # the compare-and-swap is over the version that was judged
    serves_by_writing: bool = True  # whoever begins to answer rewrites the record


RULES = Rules()


class JoiningModel(Model[State]):
    """``count`` processes, all with the same name."""

    def __init__(self, count: int, *, is_loopback: bool, rules: Rules = RULES) -> None:
        self.count = count
        self.is_loopback = is_loopback
        self.rules = rules

    def starts(self) -> list[State]:
        return [State((Process(),) * self.count)]

    def fault(self, state: State) -> str | None:
        serving = [each for each in state.processes if each.phase is Phase.SERVES]
        return "two processes serve under one name" if len(serving) > 1 else None

    def tell(self, before: State, move: Any, after: State) -> str:
        return f"{move}   [on record: {after.holder}, version {after.version}]"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for me, process in enumerate(state.processes):
            match process.phase:
                case Phase.OUT:
                    yield f"{me} reads the record", self._with(state, me, Phase.LOOKED)
                case Phase.LOOKED:
                    yield from self._asks(state, me)
                case Phase.WATCHING:
                    yield from self._watches(state, me)
                case Phase.FREE:
                    yield from self._takes(state, me)
                case Phase.TAKEN:
                    yield f"{me} begins to serve", self._serves(state, me)
                case Phase.SERVES:
                    yield f"{me} is killed", self._with(state, me, Phase.ENDED)
                    after = self._with(state, me, Phase.ENDED)
                    if state.holder == me:
                        after = after._replace(is_up=False, version=state.version + 1)
                    yield f"{me} says goodbye", after

    def _asks(self, state: State, me: int) -> Iterator[tuple[str, State]]:
        lives = self._lives(state)
        answers = {Answer.SILENT}
        if self.is_loopback or not lives:
            answers |= {Answer.REFUSED, Answer.ANOTHER}
        if lives and not self.is_loopback:
            answers.add(Answer.ITSELF)
        for answer in sorted(answers):
            found = self._judge(state, answer, 0.0)
            yield f"{me} asks the address on record: {answer}", self._after(state, me, found)

    def _watches(self, state: State, me: int) -> Iterator[tuple[str, State]]:
        """Whoever lives rewrites the record within a session."""
        if state.version != state.processes[me].seen or self._lives(state):
            yield f"{me} sees the record change", self._with(state, me, Phase.OUT)
        else:
            found = self._judge(state, Answer.SILENT, SESSION_MS)
            yield f"{me} sees it stand still for a session", self._after(state, me, found)

    def _takes(self, state: State, me: int) -> Iterator[tuple[str, State]]:
        if self.rules.takes_what_it_judged and state.version != state.processes[me].seen:
            yield f"{me} comes too late", self._with(state, me, Phase.OUT)
            return
        if self._lives(state):
            raise Broken("a process that lives loses its name", move=f"{me} takes the name")
        after = self._with(state, me, Phase.TAKEN)
        yield (
            f"{me} takes the name",
            after._replace(holder=me, is_up=True, version=state.version + 1),
        )

    def _serves(self, state: State, me: int) -> State:
        """It answers from now on, and so writes the record again: others may have judged it by its silence."""
        if state.holder != me:
            return self._with(state, me, Phase.ENDED)
        after = self._with(state, me, Phase.SERVES)
        return after._replace(version=state.version + 1) if self.rules.serves_by_writing else after

    def _judge(self, state: State, answer: Answer, still_ms: float) -> MemberPresence:
        if state.holder == NOBODY:
            return MemberPresence.GONE
        return self.rules.judge(
            answer, is_up=state.is_up, still_ms=still_ms, is_loopback=self.is_loopback
        )

    def _after(self, state: State, me: int, found: MemberPresence) -> State:
        phases = {
            MemberPresence.LIVES: Phase.ENDED,
            MemberPresence.GONE: Phase.FREE,
            MemberPresence.UNSURE: Phase.WATCHING,
        }
        process = state.processes[me]._replace(phase=phases[found])
        return self._put(state, me, process)

    @staticmethod
    def _lives(state: State) -> bool:
        return state.holder != NOBODY and state.processes[state.holder].phase is Phase.SERVES

    def _with(self, state: State, me: int, phase: Phase) -> State:
        """The state with ``me`` in that phase; who looks remembers the version."""
        return self._put(state, me, Process(phase, state.version if phase is Phase.LOOKED else 0))

    @staticmethod
    def _put(state: State, me: int, process: Process) -> State:
        processes = (*state.processes[:me], process, *state.processes[me + 1 :])
        return state._replace(processes=processes)


def can_end(_model: JoiningModel, state: State) -> bool:
    """Somebody serves, or all have come to their end."""
    phases = {process.phase for process in state.processes}
    return Phase.SERVES in phases or phases == {Phase.ENDED}


def _mutant(name: str, *, is_loopback: bool = False, **rules: object) -> cases.Mutant:
    changed = replace(RULES, **rules)  # type: ignore[arg-type]  # the names are those of Rules
    make = partial(JoiningModel, 3, is_loopback=is_loopback, rules=changed)
    return cases.Mutant(name=name, make=make)


def _world(name: str, *, is_loopback: bool) -> cases.World:
    return cases.World(
        name=name, make=partial(JoiningModel, 3, is_loopback=is_loopback), goal=can_end
    )


JOINING = cases.Part(
    name="joining",
    worlds=(
        _world("3 processes", is_loopback=False),
        _world("3 processes, loopback addresses", is_loopback=True),
    ),
    mutants=(
        _mutant("who is silent is gone", judge=judged_without_watching),
        _mutant("a refusal counts for loopback", is_loopback=True, judge=judged_by_any_refusal),
        _mutant("take the name whatever is on record now", takes_what_it_judged=False),
        _mutant("begin to serve without a write", serves_by_writing=False),
    ),
)
