"""Replicas that save snapshots of one log at once, by ``log/rules/snapshots.py`` [C252] [C253]: "snapshots".

A saver may stop for good after any step, so a replica must be able to start in every state.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.log.rules import snapshots
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot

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
            own = StoredSnapshot(seq=self.seqs[number], token=f"{number:032x}", parts=1, digest="")
            changed = saver._replace(done=saver.done + 1)
            if step == READ:
                changed = changed._replace(kept=state.kept, position=state.position)
            savers = (*state.savers[:number], changed, *state.savers[number + 1 :])
            after = self._after(step, state._replace(savers=savers), saver, own)
            yield f"saver {number} {step}", after

    def _after(self, step: str, state: State, saver: Saver, own: StoredSnapshot) -> State:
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


FIRST, SECOND = (snapshots.part_name(NAME, 1, "0" * 32, part) for part in (0, 1))
LOOK, FENCE = "looks for uploads", "fences"


class Uploading(NamedTuple):
    """``sizes`` are those of the objects, and ``found`` is what each collector has seen."""

    saved: int = 0
    collected: tuple[int, ...] = (0, 0)
    found: tuple[tuple[str, ...], ...] = ((), ())
    sizes: frozenset[tuple[str, int]] = frozenset()
    is_listed: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LeftoversModel(Model[Uploading]):
    """Two collectors take a saver for dead at any moment [C1071]."""

    saving: tuple[str, ...] = (SECOND, FIRST, LIST)
    collecting: tuple[str, ...] = (LOOK, FENCE, DELETE)
    heeds_refusals: bool = True

    def starts(self) -> list[Uploading]:
        return [Uploading()]

    def fault(self, state: Uploading) -> str | None:
        is_whole = state.sizes == {(FIRST, 1), (SECOND, 1)}
        return "a listed snapshot lacks a part" if state.is_listed and not is_whole else None

    def moves(self, state: Uploading) -> Iterator[tuple[str, Uploading]]:
        if state.saved < len(self.saving):
            step, after = self.saving[state.saved], state._replace(saved=state.saved + 1)
            if step == LIST:
                yield "the saver lists", after._replace(is_listed=True)
            elif step not in dict(state.sizes):
                yield f"the saver stores {step}", after._replace(sizes=state.sizes | {(step, 1)})
        for number, done in enumerate(state.collected):
            if done < len(self.collecting) and (after_step := self._collect(state, number)):
                yield f"collector {number} {self.collecting[done]}", after_step

    def _collect(self, state: Uploading, number: int) -> Uploading | None:
        done, found = [*state.collected], [*state.found]
        step, sizes = self.collecting[done[number]], dict(state.sizes)
        done[number] += 1
        if step == LOOK:
            found[number] = tuple(x for one in snapshots.unfinished(sizes) for x in one.parts)
        elif not found[number]:
            return None
        elif step == DELETE:
            sizes = {name: size for name, size in sizes.items() if name not in found[number]}
        elif sizes.setdefault(FIRST, len(snapshots.FENCE)) and self.heeds_refusals:
            return None
        return state._replace(
            collected=tuple(done), found=tuple(found), sizes=frozenset(sizes.items())
        )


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
        cases.World(name="two collectors remove an upload", make=LeftoversModel),
    ),
    mutants=(
        _mutant("a part of the newest seq is garbage", is_garbage=_is_not_newer, finds_damage=True),
        _mutant("a snapshot is listed before it is stored", steps=(LIST, UPLOAD, READ, TRIM)),
        _mutant("the last saver wins", listed=lambda kept, new, keep, _: (new, *kept)[:keep]),
        _mutant("every unlisted part is garbage", is_garbage=_is_unlisted),
        _mutant("the trim goes to the newest", needed_from=lambda kept, *_: kept[0].seq, keep=2),
        cases.Mutant(
            name="an upload is deleted without a fence",
            make=partial(LeftoversModel, collecting=(LOOK, DELETE)),
        ),
        cases.Mutant(
            name="an upload is deleted although its fence was refused",
            make=partial(LeftoversModel, heeds_refusals=False),
        ),
    ),
)
