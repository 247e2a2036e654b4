"""The notes never allow what a confirmed change has taken away [C1012].

An operator adds a user and removes them again, while two members update the notes. Each may pause
at any step, and a repair could read the notes at any time.
"""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.access.grants import Rules, User
from woodpecker.streaming.core.backup import notes

WITH_USER = Rules(users={"ann": User(name="ann")})
NOTES = {True: notes.access_of(WITH_USER), False: notes.access_of(Rules())}
LISTS_LATE = "the notes are listed after the rules are read"
TRUSTS_NOTE = "a removal writes no note if an equal one exists"
TAKES_NEWEST = "a repair goes by the newest note alone"


class Process(NamedTuple):
    """``listed`` has the numbers of notes, and ``read`` says whether the rules had the user."""

    step: int = 0
    listed: frozenset[int] = frozenset()
    read: bool = False


class State(NamedTuple):
    """``notes`` has the number of each note, which counts the writes, and if it has the user."""

    has_user: bool = False
    notes: frozenset[tuple[int, bool]] = frozenset({(0, False)})
    written: int = 0
    processes: tuple[Process, ...] = (Process(),) * 3


class AccessNotesModel(Model[State]):
    """The protocol, or the protocol with one of the bugs above."""

    def __init__(self, bug: str = "") -> None:
        self.bug = bug
        look = ("read", "list") if bug == LISTS_LATE else ("list", "read")
        update = (*look, "write if missing", "delete outdated")
        removal = update if bug == TRUSTS_NOTE else (*look, "write", "delete")
        self._programs = {"operator": ("add", "remove", *removal), "a": update, "b": update}

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        # Without any note, a repair asks the operator.
        if state.processes[0].step < len(self._programs["operator"]) or not state.notes:
            return None
        used = [max(state.notes)] if self.bug == TAKES_NEWEST else state.notes
        repaired = notes.within(WITH_USER, notes.strictest([NOTES[one] for _, one in used]))
        return "a removed user is back" if repaired.users else None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for who, (name, program) in enumerate(self._programs.items()):
            if (process := state.processes[who]).step < len(program):
                step = program[process.step]
                after, process = _step(state, process._replace(step=process.step + 1), step)
                processes = (*state.processes[:who], process, *state.processes[who + 1 :])
                yield f"{name}: {step}", after._replace(processes=processes)


def _step(state: State, process: Process, step: str) -> tuple[State, Process]:
    listed = {one for one in state.notes if one[0] in process.listed}
    outdated = {one for one in listed if one[1] != process.read}
    match step:
        case "add" | "remove":
            state = state._replace(has_user=step == "add")
        case "list":
            process = process._replace(listed=frozenset(number for number, _ in state.notes))
        case "read":
            process = process._replace(read=state.has_user)
        case "write" | "write if missing" if step == "write" or listed == outdated:
            number = state.written + 1
            state = state._replace(notes=state.notes | {(number, process.read)}, written=number)
        case "delete" | "delete outdated":
            state = state._replace(notes=state.notes - (listed if step == "delete" else outdated))
    return state, process


ACCESS_NOTES = cases.Part(
    name="stream-access-notes",
    worlds=(cases.World(name="a removal beside two members", make=AccessNotesModel),),
    mutants=tuple(
        cases.Mutant(name=bug, make=partial(AccessNotesModel, bug))
        for bug in (LISTS_LATE, TRUSTS_NOTE, TAKES_NEWEST)
    ),
)
