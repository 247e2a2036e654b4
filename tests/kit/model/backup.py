"""A backup beside an owner that writes, saves checkpoints, deletes old ones and trims: "backup".

The backup follows ``log/rules/holds.py`` [L33] and ``streaming/core/backup/restoring.py`` [C45]. One entry of the log stands
for all that lies between two checkpoints. A hold may be lost at any time, as when it expires.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core.backup.restoring import can_open

MOST_ENTRIES = 6
HOLD, NOTE, LOG, OBJECTS = "holds the log", "notes checkpoints", "copies the log", "copies objects"


class State(NamedTuple):
    """Checkpoints are known by their seq. ``doomed``: no longer named; ``cleared``: and no hold was seen."""

    tail: int = 2
    earliest: int = 1
    named: tuple[int, int] = (2, 1)
    objects: frozenset[int] = frozenset({1, 2})
    doomed: frozenset[int] = frozenset()
    cleared: frozenset[int] = frozenset()
    is_held: bool = False
    has_lost_hold: bool = False
    done: int = 0
    noted: frozenset[int] = frozenset()
    copied_log: tuple[int, int] = (0, 0)
    copied_objects: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupModel(Model[State]):
    """A mutant replaces the order, the final check, or what the owner does about a hold."""

    steps: tuple[str, ...] = (HOLD, NOTE, LOG, OBJECTS)
    check: Callable[..., bool] = can_open
    deletes_while_held: bool = False
    trims_while_held: bool = False

    def starts(self) -> list[State]:
        return [State()]

    def fault(self, state: State) -> str | None:
        if state.done < len(self.steps):
            return None
        (earliest, tail), copied = state.copied_log, state.noted & state.copied_objects
        if self.check(copied, earliest=earliest, tail=tail):
            is_usable = copied & set(range(earliest, tail + 1))
            return None if is_usable else "a backup succeeds and cannot be restored"
        return None if state.has_lost_hold else "a backup fails although it held the log"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if state.done == len(self.steps):
            return
        step = self.steps[state.done]
        yield f"the backup {step}", _after(step, state._replace(done=state.done + 1))
        if state.is_held:
            yield "the hold expires", state._replace(is_held=False, has_lost_hold=True)
        if state.tail < MOST_ENTRIES:
            yield "the owner saves a checkpoint", _saved(state)
        if self.deletes_while_held or not state.is_held:
            yield "the owner sees no hold", state._replace(cleared=state.doomed)
        yield "the owner deletes", state._replace(objects=state.objects - state.cleared)
        if self.trims_while_held or not state.is_held:
            yield "the owner trims", state._replace(earliest=state.named[1])


def _saved(state: State) -> State:
    seq = state.tail + 1
    return state._replace(
        tail=seq,
        named=(seq, state.named[0]),
        objects=state.objects | {seq},
        doomed=state.doomed | {state.named[1]},
    )


def _after(step: str, state: State) -> State:
    if step == HOLD:
        return state._replace(is_held=True)
    if step == NOTE:
        return state._replace(noted=frozenset(state.named))
    if step == LOG:
        return state._replace(copied_log=(state.earliest, state.tail))
    return state._replace(copied_objects=state.objects)


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(BackupModel, **changes))


BACKUP = cases.Part(
    name="backup",
    worlds=(cases.World(name="one backup and one owner", make=BackupModel),),
    mutants=(
        _mutant("checkpoints are noted before the hold", steps=(NOTE, HOLD, LOG, OBJECTS)),
        _mutant("checkpoints are noted after the copy", steps=(HOLD, LOG, OBJECTS, NOTE)),
        _mutant("the owner deletes checkpoints during a hold", deletes_while_held=True),
        _mutant("the owner trims during a hold", trims_while_held=True),
        _mutant("there is no final check", check=lambda *_, **__: True),
    ),
)
