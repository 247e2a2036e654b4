"""Replicas that save snapshots of two partitions at once, beside a backup [C850, C851, C852].

A saver may stop for good after any step, so a replica must be able to start in every state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.log.rules import channel_snapshots as rules
from woodpecker.log.rules.channel_snapshots import Head, Owner, SnapshotPosition
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot

OWNER = Owner(replica="state", channel="rows", created_tick=1)
BEGIN, UPLOAD, LIST, READ = "saves", "uploads", "lists", "reads the list"
CHECK, RELEASE = "looks for a backup", "trims and deletes garbage"
HOLD, COPY, CUT = "holds the log", "copies the list", "makes its cut"
# It is listed from the start, and a restore has cut off what it contains.
CUT_OFF = StoredSnapshot(seq=1, token="f" * 32, parts=1, digest="")

Seqs = tuple[int, ...]


class Saver(NamedTuple):
    """``kept`` is the list as it has read it."""

    done: int = 0
    number: int = 0
    kept: Kept = ()


class Backup(NamedTuple):
    """``starts`` and ``ends`` are those of the partitions at its cut."""

    done: int = 0
    is_holding: bool = False
    kept: Kept = ()
    starts: Seqs = ()
    ends: Seqs = ()


class State(NamedTuple):
    """``expired`` is how far retention has removed messages, whoever needed them."""

    savers: tuple[Saver, ...]
    kept: Kept = ()
    objects: frozenset[str] = frozenset()
    starts: Seqs = (0, 0)
    ends: Seqs = (0, 0)
    expired: Seqs = (0, 0)
    backup: Backup = Backup()
    has_evicted: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SavingModel(Model[State]):
    """Each saver has the state at one of ``seqs``. A mutant replaces an order or a rule."""

    seqs: tuple[Seqs, ...] = ((1, 2), (2, 1), (2, 2))
    keep: int = 1
    is_restored: bool = False
    notices_restore: bool = True
    expires_to: Seqs = (0, 0)  # the subscription is deleted, or a trim is forced
    steps: tuple[str, ...] = (BEGIN, UPLOAD, LIST, READ, CHECK, RELEASE)
    backup_steps: tuple[str, ...] = ()
    listed: Callable[..., Kept | None] = rules.listed
    released_to: Callable[..., StoredSnapshot | None] = rules.released_to
    is_garbage: Callable[..., bool] = rules.is_garbage

    def starts(self) -> list[State]:
        state = State((Saver(),) * len(self.seqs))
        if self.is_restored:
            state = state._replace(kept=(CUT_OFF,), objects=frozenset({_name(CUT_OFF)}))
        return [state]

    def fault(self, state: State) -> str | None:
        if any(_name(one) not in state.objects for one in state.kept):
            return "a listed snapshot lacks an object"
        if len({one.seq for one in state.kept}) < len(state.kept):
            return "two listed snapshots have the same number"
        if state.kept[1:] and CUT_OFF in state.kept:
            return "a snapshot from before the restore is kept as a stand-in"
        if state.has_evicted:
            return "the only usable snapshot is replaced by one that the channel cannot continue"
        # Retention can take the channel's start past every snapshot, which no saver can prevent.
        if not any(state.expired) and not self._can_start(state.kept, state.starts):
            return "the channel is trimmed, and no snapshot covers that"
        if self.keep > 1 and not self._can_start(state.kept[1:], state.starts):
            return "nothing could stand in for the newest snapshot"
        copy = state.backup
        if self.backup_steps and copy.done == len(self.backup_steps):
            within = tuple(one for one in copy.kept if _covers(copy.ends, self._seqs_of(one)))
            if not self._can_start(within, copy.starts):
                return "the backup has no snapshot that fits its cut"
        return None

    def has_valid_snapshot(self, state: State) -> bool:
        """The goal: whatever has happened, a later saver can list a snapshot."""
        return self._newest(state) is not None and CUT_OFF not in state.kept

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        for number, saver in enumerate(state.savers):
            if saver.done < len(self.steps):
                step = self.steps[saver.done]
                after, moved = self._after(step, state, number)
                savers = (*state.savers[:number], moved, *state.savers[number + 1 :])
                yield f"saver {number} {step}", after._replace(savers=savers)
        if state.backup.done < len(self.backup_steps):
            step = self.backup_steps[state.backup.done]
            yield f"the backup {step}", state._replace(backup=_backup_after(step, state))
        if state.expired != self.expires_to:
            yield "messages expire", state._replace(expired=self.expires_to)

    def _after(self, step: str, state: State, number: int) -> tuple[State, Saver]:
        saver, seqs = state.savers[number], self.seqs[number]
        saver = saver._replace(done=saver.done + 1)
        own = StoredSnapshot(seq=saver.number, token=f"{number:032x}", parts=1, digest="")
        if step == BEGIN:
            saver = saver._replace(number=rules.next_number(state.kept))
            state = state._replace(ends=tuple(map(max, state.ends, seqs)))
        elif step == UPLOAD:
            state = state._replace(objects=state.objects | {_name(own)})
        elif step == LIST:
            had_one = self._newest(state) is not None
            state = state._replace(kept=self._list(state, own) or state.kept)
            state = state._replace(has_evicted=had_one and self._newest(state) is None)
        elif step == READ:
            saver = saver._replace(kept=state.kept)
        elif step == CHECK and state.backup.is_holding:
            saver = saver._replace(done=len(self.steps))
        elif step == RELEASE:
            oldest = self.released_to(saver.kept, self.keep)
            if oldest is not None and oldest != CUT_OFF:
                state = state._replace(starts=tuple(map(max, state.starts, self._seqs_of(oldest))))
            left = [x for x in state.objects if not self.is_garbage(saver.kept, OWNER.name, x)]
            state = state._replace(objects=frozenset(left))
        return state, saver

    def _list(self, state: State, own: StoredSnapshot) -> Kept | None:
        newest = self._newest(state)
        invalid = state.kept if newest is None else state.kept[: state.kept.index(newest)]
        head = Head(owner=OWNER, snapshot=own, places=_places(self._seqs_of(own)))
        places = () if newest is None else _places(self._seqs_of(newest))
        return self.listed(state.kept, head, self.keep, invalid, places)

    def _newest(self, state: State) -> StoredSnapshot | None:
        starts = tuple(map(max, state.starts, state.expired))
        for one in state.kept:
            if _covers(self._seqs_of(one), starts) and not (
                one == CUT_OFF and self.notices_restore
            ):
                return one
        return None

    def _seqs_of(self, snapshot: StoredSnapshot) -> Seqs:
        return (2, 1) if snapshot == CUT_OFF else self.seqs[int(snapshot.token, 16)]

    def _can_start(self, kept: Kept, starts: Seqs) -> bool:
        valid = (one for one in kept if one != CUT_OFF)
        return not any(starts) or any(_covers(self._seqs_of(one), starts) for one in valid)


def _backup_after(step: str, state: State) -> Backup:
    backup = state.backup._replace(done=state.backup.done + 1)
    if step == HOLD:
        return backup._replace(is_holding=True)
    if step == COPY:
        return backup._replace(kept=state.kept)
    return backup._replace(starts=state.starts, ends=state.ends)


def _name(snapshot: StoredSnapshot) -> str:
    return rules.head_name(OWNER.name, snapshot)


def _places(seqs: Seqs) -> tuple[SnapshotPosition, ...]:
    return tuple(map(SnapshotPosition, seqs))


def _covers(seqs: Sequence[int], others: Sequence[int]) -> bool:
    return all(own >= other for own, other in zip(seqs, others, strict=True))
