"""Replicas that save snapshots of one log at once, by ``core/snapshots.py`` [C252] [C253]: "snapshots".

A saver may stop for good after any step, so a replica must be able to start in every state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from woodpecker.core import snapshots
from woodpecker.core.snapshots import Kept, Snapshot
from woodpecker.testing.internal.model import cases
from woodpecker.testing.internal.model.checker import Model

NAME = "state"
UPLOAD, LIST, READ, TRIM, DELETE = "uploads", "lists", "reads the list", "trims", "deletes garbage"


class Saver(NamedTuple):
    """``kept`` and ``position`` are the cursor as it has read it."""

    done: int = 0
    kept: Kept = ()
    position: int = 0


class State(NamedTuple):
    """``kept`` and ``position`` are the cursor."""

    savers: tuple[Saver, ...]
    kept: Kept = ()
    position: int = 0
    earliest: int = 0
    objects: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotsModel(Model[State]):
    """Each saver has the state at one of ``seqs``. A mutant replaces the order or a rule."""

    seqs: tuple[int, ...] = (1, 2, 2)
    keep: int = 1
    finds_damage: bool = False  # each saver takes the newest snapshot for damaged
    steps: tuple[str, ...] = (UPLOAD, LIST, READ, TRIM, DELETE)
    listed: Callable[..., Kept | None] = snapshots.listed
    needed_from: Callable[..., int] = snapshots.needed_from
    is_garbage: Callable[..., bool] = snapshots.is_garbage

    def starts(self) -> list[State]:
        return [State((Saver(),) * len(self.seqs))]

    def fault(self, state: State) -> str | None:
        if not snapshots.can_restore(state.kept, NAME, state.objects, state.earliest):
            return "the log is trimmed, and no snapshot covers that"
        for one in state.kept:
            if not state.objects.issuperset(snapshots.part_names(NAME, one)):
                return "a listed snapshot lacks a part"
        if self.keep > 1 and not snapshots.can_restore(
            state.kept[1:], NAME, state.objects, state.earliest
        ):
            return "nothing could stand in for the newest snapshot"
        return None

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for number, saver in enumerate(state.savers):
            if saver.done == len(self.steps):
                continue
            step = self.steps[saver.done]
            own = Snapshot(seq=self.seqs[number], token=f"{number:032x}", parts=1, digest="")
            changed = saver._replace(done=saver.done + 1)
            if step == READ:
                changed = changed._replace(kept=state.kept, position=state.position)
            savers = (*state.savers[:number], changed, *state.savers[number + 1 :])
            after = self._after(step, state._replace(savers=savers), saver, own)
            yield f"saver {number} {step}", after

    def _after(self, step: str, state: State, saver: Saver, own: Snapshot) -> State:
        if step == UPLOAD:
            return state._replace(objects=state.objects.union(snapshots.part_names(NAME, own)))
        damaged = state.kept[0] if self.finds_damage and state.kept else None
        if step == LIST and (kept := self.listed(state.kept, own, self.keep, damaged)) is not None:
            position = self.needed_from(kept, self.keep, state.position)
            return state._replace(kept=kept, position=position)
        if step == TRIM:
            return state._replace(earliest=max(state.earliest, saver.position))
        if step == DELETE:
            left = (name for name in state.objects if not self.is_garbage(saver.kept, NAME, name))
            return state._replace(objects=frozenset(left))
        return state


def _is_unlisted(kept: Kept, replica: str, name: str) -> bool:
    return all(name not in snapshots.part_names(replica, one) for one in kept)


def _is_not_newer(kept: Kept, replica: str, name: str) -> bool:
    ahead = tuple(replace(one, seq=one.seq + 1) for one in kept)
    return snapshots.is_garbage(ahead, replica, name)


def _mutant(name: str, **changes: Any) -> cases.Mutant:
    return cases.Mutant(name=name, make=partial(SnapshotsModel, **changes))


SNAPSHOTS = cases.Part(
    name="snapshots",
    worlds=(
        cases.World(name="three savers keep one snapshot", make=SnapshotsModel),
        cases.World(
            name="three savers keep two snapshots",
            make=partial(SnapshotsModel, seqs=(1, 2, 3), keep=2),
        ),
        cases.World(
            name="three savers replace damaged snapshots",
            make=partial(SnapshotsModel, finds_damage=True),
        ),
    ),
    mutants=(
        _mutant("a part of the newest seq is garbage", is_garbage=_is_not_newer, finds_damage=True),
        _mutant("a snapshot is listed before it is stored", steps=(LIST, UPLOAD, READ, TRIM)),
        _mutant("the last saver wins", listed=lambda kept, new, keep, _: (new, *kept)[:keep]),
        _mutant("every unlisted part is garbage", is_garbage=_is_unlisted),
        _mutant("the trim goes to the newest", needed_from=lambda kept, *_: kept[0].seq, keep=2),
    ),
)
