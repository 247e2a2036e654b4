"""Savers of two partitions, a loader, a backup and a coordinator that releases what is not needed.

It covers C850 to C852 and C1110 to C1113. Anybody may stop for good after any step, and a saver's
lease may end at any time. Each step acts on a record that was read earlier, however long ago, so the
coordinator that does it may have been deposed since.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple

from tests.kit.model.checker import Model

from woodpecker.log.rules.channel_snapshots import SnapshotPosition
from woodpecker.streaming.core.replicas import garbage, names, rules
from woodpecker.streaming.core.replicas.records import (
    KeepPolicy,
    ListedSnapshot,
    ReplicaRecord,
    SaveLease,
    SnapshotFolder,
    SnapshotHead,
    SnapshotObject,
    entry_of,
)

ID = "a" * 32
FOLDER = SnapshotFolder(prefix=names.own_prefix(ID))
PLAN, BEGIN, UPLOAD = "gets a base", "gets the lease", "uploads"
EXAMINE, HEAD, LIST = "is examined", "gets its head", "is listed"
READ, CHECK, RELEASE = "reads the record", "looks for a backup", "trims and deletes garbage"
CHOOSE, PIN, FOLLOW = "gets a snapshot", "gets its lease", "follows"
HOLD, COPY, CUT = "holds the log", "copies the record", "makes its cut"

Seqs = tuple[int, ...]


class Saver(NamedTuple):
    """``record`` is what its coordinator has examined, and ``invalid`` what that has found."""

    done: int = 0
    lease: SaveLease | None = None
    head: SnapshotHead | None = None
    invalid: frozenset[int] = frozenset()
    record: ReplicaRecord | None = None


class Actor(NamedTuple):
    """The releaser, the loader or the backup. ``starts`` and ``ends`` are those of a cut."""

    done: int = 0
    record: ReplicaRecord | None = None
    number: int = 0
    starts: Seqs = ()
    ends: Seqs = ()


class State(NamedTuple):
    """``heads`` are all that were ever made, and ``objects`` the names that are stored now."""

    record: ReplicaRecord
    savers: tuple[Saver, ...]
    heads: frozenset[SnapshotHead]
    objects: frozenset[str]
    ends: Seqs
    starts: Seqs = (0, 0)
    releaser: Actor = Actor()
    loader: Actor = Actor()
    backup: Actor = Actor()
    is_held: bool = False
    has_damage: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SavingModel(Model[State]):
    """Each saver has the state at one of ``seqs``. A mutant replaces an order or a rule.

    Attributes:
        before: the positions of the snapshots that are listed at first, oldest first.
        cut_off: the number of one of them that a restore has cut off, or 0.
        may_damage: the newest snapshot may once be reported as damaged.
        may_shrink: a node may lower ``keep_snapshots`` to 1.
    """

    seqs: tuple[Seqs, ...] = ((3, 4), (4, 3))
    before: tuple[Seqs, ...] = ((1, 1), (2, 2))
    keep: int = 2
    cut_off: int = 0
    may_damage: bool = False
    may_shrink: bool = False
    notices_restore: bool = True
    swaps: bool = True
    steps: tuple[str, ...] = (PLAN, BEGIN, UPLOAD, EXAMINE, HEAD, LIST)
    release_steps: tuple[str, ...] = (READ, CHECK, RELEASE)
    loader_steps: tuple[str, ...] = ()
    backup_steps: tuple[str, ...] = ()
    base_for: Callable[..., SnapshotHead | None] = rules.base_for
    begun: Callable[..., ReplicaRecord] = rules.begun
    obstacle: Callable[..., str] = rules.obstacle
    listed: Callable[..., ReplicaRecord] = rules.listed
    aged: Callable[..., ReplicaRecord] = rules.aged
    pinned: Callable[..., ReplicaRecord] = rules.pinned
    held_from: Callable[..., int] = rules.held_from
    sweep_of: Callable[..., Any] = rules.sweep_of

    def starts(self) -> list[State]:
        heads = [self._head(at, "f" * 32, seqs, None) for at, seqs in enumerate(self.before, 1)]
        record = ReplicaRecord(
            name="state",
            id=ID,
            keep=KeepPolicy(snapshots=self.keep),
            next_number=len(heads) + 1,
            snapshots=tuple(map(entry_of, reversed(heads))),
        )
        objects = frozenset(name for head in heads for name in _names(head))
        ends = max(self.before, default=(0, 0))
        return [State(record, (Saver(),) * len(self.seqs), frozenset(heads), objects, ends)]

    # --- what must hold ---

    def fault(self, state: State) -> str | None:
        record, loader = state.record, state.loader
        if not all(self._is_whole(state, one) for one in record.snapshots):
            return "a listed snapshot lacks an object"
        heads = self._heads(state, record.snapshots)
        valid = [head for head in heads if head.number != self.cut_off]
        if any(not _covers(_seqs(a), _seqs(b)) for a, b in pairwise(valid)):
            return "a snapshot is behind an older one"
        if len(valid) < len(heads) and heads[0].number > len(self.before):
            return "a snapshot from before the restore is kept as a stand-in"
        if not _can_start(valid, state.starts):
            return "the channel is trimmed, and no snapshot covers that"
        # A snapshot that a restore has cut off is the one loss, until it is replaced.
        has_spare = record.keep.snapshots > 1 and len(valid) == len(heads)
        if has_spare and not self._survives_a_loss(state, valid):
            return "one lost object would leave no snapshot that loads"
        if self.loader_steps[loader.done : loader.done + 1] == (FOLLOW,):
            assert loader.record is not None
            own = [one for one in loader.record.snapshots if one.number == loader.number]
            if not self._can_use(state, own, state.starts):
                return "a node has a lease, and yet its snapshot or the messages after it are gone"
        return self._fault_of_backup(state) or self._fault_of_saver(state)

    def _survives_a_loss(self, state: State, valid: Sequence[SnapshotHead]) -> bool:
        if state.has_damage:
            return len(valid) < 2 or not set(_names(valid[0])) & set(_names(valid[1]))
        return all(
            _can_start([head for head in valid if lost not in _names(head)], state.starts)
            for lost in state.objects
        )

    def _fault_of_backup(self, state: State) -> str | None:
        copy = state.backup
        if not self.backup_steps or copy.done < len(self.backup_steps):
            return None
        assert copy.record is not None
        if not all(self._is_whole(state, one) for one in copy.record.snapshots):
            return "an object is deleted while a backup copies it"
        heads = self._heads(state, copy.record.snapshots)
        if not _can_start([one for one in heads if _covers(copy.ends, _seqs(one))], copy.starts):
            return "the backup has no snapshot that fits its cut"
        return None

    def _fault_of_saver(self, state: State) -> str | None:
        for saver in state.savers:
            if saver.head is not None and saver.lease == state.record.saving:
                needed = _names(saver.head)[1:]
                if UPLOAD in self.steps[: saver.done] and not state.objects >= set(needed):
                    return "an object is deleted while a running save counts on it"
        return None

    def _is_whole(self, state: State, snapshot: ListedSnapshot) -> bool:
        return state.objects >= set(_names(self._heads(state, [snapshot])[0]))

    def _can_use(self, state: State, own: Sequence[ListedSnapshot], starts: Seqs) -> bool:
        return self._is_whole(state, own[0]) and _can_start(self._heads(state, own), starts)

    @staticmethod
    def _heads(state: State, snapshots: Sequence[ListedSnapshot]) -> list[SnapshotHead]:
        known = {(head.number, head.token): head for head in state.heads}
        return [known[one.number, one.token] for one in snapshots]

    # --- what may happen ---

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        record = state.record
        for at, saver in enumerate(state.savers):
            if saver.done < len(self.steps):
                step = self.steps[saver.done]
                after, moved = self._save(step, state, at)
                moved = moved if moved.done < len(self.steps) else Saver(len(self.steps))
                savers = (*state.savers[:at], moved, *state.savers[at + 1 :])
                yield f"save {at} {step}", after._replace(savers=savers)
        if (lease := record.saving) is not None:
            ended = rules.ended(record, lease.number, lease.token)
            yield "the saver's lease ends", state._replace(record=ended)
        step = self.release_steps[state.releaser.done]
        yield f"a coordinator {step}", self._release(step, state)
        if state.loader.done < len(self.loader_steps):
            step = self.loader_steps[state.loader.done]
            yield f"the loader {step}", self._load(step, state)
        if state.backup.done < len(self.backup_steps):
            step = self.backup_steps[state.backup.done]
            yield f"the backup {step}", _back_up(step, state)
        if self.may_damage and not state.has_damage:
            marked = rules.damaged(record, {record.snapshots[0].number: "wrong bytes"})
            yield "the newest snapshot is reported", state._replace(record=marked, has_damage=True)
        if self.may_shrink:
            shrunk = self.aged(record, KeepPolicy(snapshots=1), 0)
            yield "a node keeps only one snapshot", state._replace(record=shrunk)

    def _save(self, step: str, state: State, at: int) -> tuple[State, Saver]:
        saver, record = state.savers[at], state.record
        saver, stopped = saver._replace(done=saver.done + 1), Saver(len(self.steps))
        if step == PLAN:
            base = self.base_for(self._valid(state), record.keep, FOLDER)
            number, token = record.next_number, f"{at:032x}"
            lease = SaveLease(
                number=number, token=token, session="", base=base.number if base else 0
            )
            return state, saver._replace(
                lease=lease, head=self._head(number, token, self.seqs[at], base, record.keep)
            )
        assert saver.lease is not None
        assert saver.head is not None
        if step == BEGIN:
            record = self.begun(record, saver.lease, record.keep)
            ends = tuple(map(max, state.ends, self.seqs[at], strict=False))
            after = state._replace(record=record, ends=ends, heads=state.heads | {saver.head})
            return (after, saver) if record.saving == saver.lease else (state, stopped)
        if step in (UPLOAD, HEAD):
            name = _names(saver.head)[1 if step == UPLOAD else 0]
            return state._replace(objects=state.objects | {name}), saver
        if step == EXAMINE:
            valid = self._valid(state)
            if record.saving != saver.lease or self.obstacle(saver.head, next(iter(valid), None)):
                return state, stopped
            invalid = {one.number for one in record.snapshots} - {one.number for one in valid}
            return state, saver._replace(invalid=frozenset(invalid), record=record)
        if saver.record not in (None, record) and self.swaps and self.listed is rules.listed:
            # The swap fails, and the driver examines the snapshot again.
            return state, saver._replace(done=self.steps.index(EXAMINE), record=None)
        seen = record if self.swaps or saver.record is None else saver.record
        return state._replace(record=self.listed(seen, saver.head, saver.invalid, 0)), saver

    def _valid(self, state: State) -> list[SnapshotHead]:
        heads = self._heads(state, rules.intact(state.record))
        return [one for one in heads if not (self.notices_restore and one.number == self.cut_off)]

    def _release(self, step: str, state: State) -> State:
        actor = state.releaser
        moved = actor._replace(done=(actor.done + 1) % len(self.release_steps))
        if step == READ:
            return state._replace(releaser=moved._replace(record=state.record))
        if step == CHECK:
            return state._replace(releaser=Actor() if state.is_held else moved)
        record = actor.record
        assert record is not None
        heads = {head.number: head for head in self._heads(state, rules.needed(record))}
        starts = state.starts
        if (number := self.held_from(record, 0)) not in (rules.START, self.cut_off):
            starts = tuple(map(max, starts, _seqs(heads[number]), strict=False))
        doomed = garbage.garbage(self.sweep_of(record, FOLDER, heads), state.objects)
        return state._replace(starts=starts, objects=state.objects - {*doomed}, releaser=Actor())

    def _load(self, step: str, state: State) -> State:
        loader, record = state.loader._replace(done=state.loader.done + 1), state.record
        stopped = Actor(len(self.loader_steps))
        if step == CHOOSE:
            loader = loader._replace(record=record, number=record.snapshots[-1].number)
        elif step == PIN:
            record = self.pinned(record, loader.number)
            loader = loader if loader.number in record.pinned else stopped
        else:
            record, loader = rules.unpinned(record, {loader.number}), stopped
        return state._replace(record=record, loader=loader)

    def _head(
        self,
        number: int,
        token: str,
        seqs: Seqs,
        base: SnapshotHead | None,
        keep: KeepPolicy | None = None,
    ) -> SnapshotHead:
        own = SnapshotObject(name=names.part_name(number, token, 0), size=1)
        return SnapshotHead(
            replica="state",
            replica_id=ID,
            number=number,
            token=token,
            positions=tuple(map(SnapshotPosition, seqs)),
            keep=keep or KeepPolicy(snapshots=self.keep),
            folder=FOLDER,
            objects=(own, *(base.objects if base else ())),
        )


def _back_up(step: str, state: State) -> State:
    backup = state.backup._replace(done=state.backup.done + 1)
    if step == HOLD:
        return state._replace(backup=backup, is_held=True)
    if step == COPY:
        return state._replace(backup=backup._replace(record=state.record))
    return state._replace(backup=backup._replace(starts=state.starts, ends=state.ends))


@cache
def _names(head: SnapshotHead) -> tuple[str, ...]:
    """Return the name of the head, of its own part, and of those that it shares."""
    parts = (FOLDER.prefix + obj.name for obj in head.objects)
    return (names.head_name(ID, head.number, head.token), *parts)


def _seqs(head: SnapshotHead) -> Seqs:
    return tuple(position.seq for position in head.positions)


def _covers(seqs: Sequence[int], others: Sequence[int]) -> bool:
    return all(own >= other for own, other in zip(seqs, others, strict=True))


def _can_start(heads: Sequence[SnapshotHead], starts: Seqs) -> bool:
    return not any(starts) or any(_covers(_seqs(head), starts) for head in heads)
