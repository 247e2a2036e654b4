"""A mirror that may be promoted has missed no message, and keeps all that its source has [C194, C196].

The source appends and deletes messages. Each step of a copier is a new process, which knows only
what is stored. The partition is either one of a new mirror, or was added to an existing one.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.channels import Vchannel
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.write.admission import trim_refusal
from woodpecker.tools.mirror.core.rules import (
    Comparison,
    copy_problem,
    must_mark_as_seen,
    promotion_problem,
)

VCID, END = 1, 3


class State(NamedTuple):
    """The source and the copy. ``owed`` is the next offset that must not be skipped, if any."""

    is_added: bool = False
    source_start: int = 0
    source_end: int = 0
    start: int = 0
    end: int = 0
    stored_code: int = 0
    owed: int | None = None

    @property
    def comparison(self) -> Comparison:
        """What a copier finds out."""
        return Comparison(
            start=self.source_start,
            stable=self.source_end,
            end=self.source_end,
            copied=self.end,
            was_seen=self.stored_code > 0,
            is_added=self.is_added,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """A mutant replaces one of these."""

    problem: Callable[[Comparison], str] = copy_problem
    must_mark: Callable[[int, int], bool] = must_mark_as_seen
    trim_refusal: Callable[[Fold, int], Refusal | None] = trim_refusal


class StartModel(Model[State]):
    """Each Fetch returns at most one message."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules
        self._fold = Fold()
        self._fold.vchannels[VCID] = Vchannel(name="t", seq=0, tick=0)
        self._fold.mirrors[VCID] = LastCopy()

    def starts(self) -> list[State]:
        return [State(), State(is_added=True, owed=0)]

    def fault(self, state: State) -> str | None:
        if state.owed is None and self._rules.problem(state.comparison):
            return "a new mirror cannot begin"
        if promotion_problem(state.comparison):
            return None
        if state.owed is not None and state.owed < state.end:
            return "the copy has skipped a message"
        return "the copy lacks what its source has" if state.start > state.source_start else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.source_end < END:
            yield "the source grows", state._replace(source_end=state.source_end + 1)
        if state.source_start < state.source_end:
            yield "the source is trimmed", state._replace(source_start=state.source_start + 1)
        if self._rules.trim_refusal(self._fold, VCID) is None:
            yield "a user trims the copy", state._replace(start=state.end)
        if not self._rules.problem(state.comparison):
            yield "a copier runs", self._copied(state)

    def _copied(self, state: State) -> State:
        first = max(state.end, state.source_start)
        end = min(first + 1, state.source_end)
        return state._replace(
            start=max(state.start, state.source_start),
            end=end,
            stored_code=1 if self._rules.must_mark(end, state.stored_code) else state.stored_code,
            owed=end if state.owed in (None, first) else state.owed,
        )


_MUTANTS = {
    "an empty partition is not marked as seen": Rules(must_mark=lambda *_: False),
    "an added partition counts as a new mirror": Rules(
        problem=lambda found: copy_problem(replace(found, is_added=False))
    ),
    "a new mirror must begin at offset 0": Rules(
        problem=lambda found: copy_problem(replace(found, is_added=True))
    ),
    "users may trim a mirror": Rules(trim_refusal=lambda *_: None),
}
WORLD = cases.World(name="the start of a mirror", make=partial(StartModel, Rules()))
MUTANTS = tuple(
    cases.Mutant(name=name, make=partial(StartModel, rules)) for name, rules in _MUTANTS.items()
)
