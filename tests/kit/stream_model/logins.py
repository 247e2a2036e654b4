"""No repair opens a service that has confirmed a demand for logins [C600] [C601].

A command of this version and one of 0.4.0 each add a user, a member updates the notes, and a
coordinator changes a topic. Each may pause at any step. The metadata can be lost twice, which ends
the processes, and is repaired at once. The member then starts again.
"""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.backup import notes
from woodpecker.streaming.core.backup.notes import DEMANDED, OPEN, Logins
from woodpecker.streaming.core.backup.stamps import Stamp, next_record

RANDOM = "a" * 32
LOSSES = 2
PROGRAMS = {
    "member": ("check", "read", "note", "mark"),
    "command": ("demand", "note demand", "stamp", "confirm"),
    "older command": ("demand", "older stamp", "confirm"),
    "coordinator": ("stamp",),
}
NO_NOTE = "a demand is not noted"
ALWAYS_MARKS = "every new stamp has the mark"
MARKS_LATE = "the notes are confirmed despite a later stamp"
KEEPS_NOTE = "a repair keeps a note that it does not believe"
GUESSES = "what is unknown counts as open"


class State(NamedTuple):
    """``stored`` is what the rules say. ``checked`` and ``read`` are what the member has seen."""

    stored: Logins = Logins.OPEN
    stamp: Stamp = Stamp(0, "")
    keys: frozenset[str] = frozenset()
    steps: tuple[int, ...] = (0,) * len(PROGRAMS)
    checked: Stamp | None = None
    read: Logins | None = None
    is_confirmed: bool = False
    losses: int = 0


class LoginsModel(Model[State]):
    """The protocol, or the protocol with one of the bugs above."""

    def __init__(self, bug: str = "") -> None:
        self.bug = bug

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        is_opened = state.is_confirmed and state.stored is Logins.OPEN
        return "a protected service is open" if is_opened else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.losses < LOSSES:
            yield "the metadata is lost and repaired", self._repaired(state)
        for who, (name, program) in enumerate(PROGRAMS.items()):
            if (at := state.steps[who]) < len(program):
                steps = (*state.steps[:who], at + 1, *state.steps[who + 1 :])
                yield f"{name}: {program[at]}", self._step(state._replace(steps=steps), program[at])

    def _repaired(self, state: State) -> State:
        known = notes.logins_in({*state.keys, state.stamp.key})
        rules = notes.safe_rules(Rules(), known, is_old=self.bug != GUESSES)
        forgets = known is Logins.UNKNOWN and self.bug != KEEPS_NOTE
        _, *ended = map(len, PROGRAMS.values())
        return self._step(state, "stamp")._replace(
            stored=notes.logins_of(rules),
            keys=state.keys - {OPEN} if forgets else state.keys,
            steps=(0, *ended),
            losses=state.losses + 1,
        )

    def _step(self, state: State, step: str) -> State:
        match step:
            case "check":
                state = state._replace(checked=state.stamp)
            case "read":
                state = state._replace(read=state.stored)
            case "note" if state.read is not Logins.UNKNOWN:
                key = OPEN if state.read is Logins.OPEN else DEMANDED
                state = state._replace(keys=state.keys | {key})
            case "mark" if state.checked == state.stamp or self.bug == MARKS_LATE:
                state = state._replace(stamp=next_record(state.stamp, RANDOM, has_noted=True).stamp)
            case "demand":
                state = state._replace(stored=Logins.DEMANDED)
            case "note demand" if self.bug != NO_NOTE:
                state = state._replace(keys=state.keys | {DEMANDED})
            case "stamp":
                record = next_record(state.stamp, RANDOM, has_noted=self.bug == ALWAYS_MARKS)
                state = state._replace(stamp=record.stamp)
            case "older stamp":
                state = state._replace(stamp=Stamp(state.stamp.number + 1, RANDOM))
            case "confirm":
                state = state._replace(is_confirmed=True)
        return state


LOGINS = cases.Part(
    name="stream-logins",
    worlds=(cases.World(name="two versions and two losses", make=LoginsModel),),
    mutants=tuple(
        cases.Mutant(name=bug, make=partial(LoginsModel, bug))
        for bug in (NO_NOTE, ALWAYS_MARKS, MARKS_LATE, KEEPS_NOTE, GUESSES)
    ),
)
