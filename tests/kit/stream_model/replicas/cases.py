"""The worlds and mutants of "stream-replicas"."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from tests.kit.model.cases import Mutant, Part, World
from tests.kit.stream_model.replicas.ordering import OrderingModel, Write, copies
from tests.kit.stream_model.replicas.saving import (
    BEGIN,
    CHECK,
    COPY,
    CUT,
    HOLD,
    LIST,
    READ,
    RELEASE,
    UPLOAD,
    SavingModel,
)

from woodpecker.log.rules import channel_snapshots
from woodpecker.log.rules.channel_snapshots import Head, SnapshotPosition
from woodpecker.log.rules.snapshots import Kept, StoredSnapshot
from woodpecker.streaming.core.read import replica_order
from woodpecker.streaming.core.read.replica_order import Front

BACKUP: dict[str, Any] = {"seqs": ((1, 1), (2, 2)), "backup_steps": (HOLD, COPY, CUT)}
RISING = ((1, 1), (1, 2), (2, 2))
RESTORED: dict[str, Any] = {"seqs": ((1, 2), (3, 2)), "is_restored": True}

A, B = b"a", b"b"
# Two keys swap their partitions, and an outdated writer then sends one to its former partition.
MOVING = (
    Write(0, key=A), Write(1, key=B), Write(1, key=A), Write(0, key=B), Write(2, key=B),
    Write(0, key=A),
)  # fmt: skip
GROWING = (Write(0), *copies(1, 0, 1), Write(1, key=A), Write(2, key=A), *copies(2, 0, 1, 2))
# The key is written between the copies of a barrier, once behind it and once beside it.
_FIRST, _SECOND = copies(1, 0, 1)
STRADDLING = (_FIRST, Write(0, key=A), Write(2, key=A), _SECOND, Write(1, key=B), Write(2, key=B))
# Partition 0 waits for the added one only through partition 1.
CHAINED = (Write(2, key=A), *copies(1, 1, 2), *copies(2, 0, 1), Write(0, key=A))
SKIPPED = (Write(0), *copies(1, 0, 1, without=1), Write(1), Write(0))
CROSSED = (*copies(1, 0, 1, without=1), *copies(2, 0, 1), Write(1))
_GROWS_AT = {MOVING: 2, GROWING: 4, STRADDLING: 1, CHAINED: 0}


def _by_sum(
    kept: Kept, new: Head, keep: int, invalid: Kept, newest: Sequence[SnapshotPosition]
) -> Kept | None:
    is_behind = sum(one.seq for one in new.places) < sum(one.seq for one in newest)
    return None if is_behind else channel_snapshots.listed(kept, new, keep, invalid, ())


def _by_number(kept: Kept, new: Head, keep: int, invalid: Kept, _: object) -> Kept | None:
    return channel_snapshots.listed(kept, new, keep, invalid, ())


def _any_number(
    kept: Kept, new: Head, keep: int, _: Kept, newest: Sequence[SnapshotPosition]
) -> Kept | None:
    return (new.snapshot, *kept)[:keep] if channel_snapshots.covers(new.places, newest) else None


def _is_unlisted(kept: Kept, name: str, object_name: str) -> bool:
    return all(object_name != channel_snapshots.head_name(name, one) for one in kept)


def _newest(kept: Kept, _: int) -> StoredSnapshot | None:
    return kept[0] if kept else None


def _oldest(kept: Kept, _: int) -> StoredSnapshot | None:
    return kept[-1] if kept else None


def _same_number(
    kept: Kept, new: Head, keep: int, _: Kept, newest: Sequence[SnapshotPosition]
) -> Kept | None:
    is_late = bool(kept) and new.snapshot.seq < kept[0].seq
    return None if is_late else _any_number(kept, new, keep, (), newest)


def _among_arrived(fronts: dict[int, Front]) -> tuple[int, int] | None:
    arrived = {at: one for at, one in fronts.items() if one.last is not None}
    return replica_order.next_in_order(arrived)


def _by_keys_alone(one: Front, other: Front) -> bool:
    return one.keys is None or other.keys is None or replica_order.commute(one, other)


def _commuting(commute: Callable[[Front, Front], bool]) -> dict[str, Any]:
    return {"next_in_order": partial(replica_order.next_in_order, commute=commute)}


def _saving(name: str, **changes: Any) -> World:
    return World(name=name, make=partial(SavingModel, **changes))


def _ordering(name: str, writes: tuple[Write, ...], **changes: Any) -> World:
    make = partial(OrderingModel, writes=writes, grows_at=_GROWS_AT.get(writes), **changes)
    return World(name=name, make=make, goal=OrderingModel.is_done)


def _broken(world: World) -> Mutant:
    return Mutant(name=world.name, make=world.make, goal=world.goal)


def _restored(name: str, **changes: Any) -> World:
    make = partial(SavingModel, **(RESTORED | changes))
    return World(name=name, make=make, goal=SavingModel.has_valid_snapshot)


_WORLDS = (
    _saving("savers are each ahead in another partition"),
    _saving("savers of a channel keep two snapshots", seqs=((1, 1), (1, 2), (2, 1)), keep=2),
    _saving("a replica's subscription stops holding", seqs=((1, 2), (2, 1)), expires_to=(2, 0)),
    _saving("the slowest saver is furthest ahead", seqs=RISING),
    _saving("a backup runs beside two savers", **BACKUP),
    _restored("a listed snapshot is ahead of a restored channel", keep=2),
    _restored("a restored channel is behind in every partition", seqs=((1, 1),)),
    _ordering("a channel grows between barriers", GROWING),
    _ordering("keys move between all partitions", MOVING),
    _ordering("a moved key is written during a barrier", STRADDLING),
    _ordering("barriers go to some of the partitions", CHAINED),
    _ordering("the copy of a barrier is skipped", SKIPPED, lacks_copy=True),
    _ordering("a missing copy makes barriers wait for each other", CROSSED, lacks_copy=True),
)
_MUTANTS = (
    _saving("snapshots are ordered by the sum of their seqs", listed=_by_sum),
    _saving("snapshots are ordered by their numbers alone", listed=_by_number),
    _saving("a snapshot with an outdated number is listed", listed=_any_number, seqs=RISING),
    _saving("two savers list the same number", listed=_same_number, seqs=RISING, keep=2),
    _saving("every unlisted head is garbage", is_garbage=_is_unlisted),
    _saving("a head is listed before it is stored", steps=(BEGIN, LIST, UPLOAD)),
    _saving("the channel is trimmed to the newest snapshot", released_to=_newest, keep=2),
    _saving("the channel is trimmed before the list is full", released_to=_oldest, keep=2),
    _saving("a saver ignores a backup", **BACKUP, steps=(BEGIN, UPLOAD, LIST, READ, RELEASE)),
    _saving(
        "a saver looks for a backup before it reads the list",
        **BACKUP,
        steps=(BEGIN, UPLOAD, CHECK, LIST, READ, RELEASE),
    ),
    _saving("a backup makes its cut first", seqs=BACKUP["seqs"], backup_steps=(CUT, COPY, HOLD)),
    _restored("the seqs of a restored channel count as the same", notices_restore=False, keep=2),
    _restored("a snapshot that is ahead blocks all others", notices_restore=False, seqs=((1, 1),)),
    _ordering("a barrier is applied at its first copy", GROWING, is_complete=lambda *_: True),
    _ordering("only one partition passes a barrier", GROWING, passes_all_copies=False),
    _ordering("a merge does not wait for tick signals", MOVING, next_in_order=_among_arrived),
    _ordering("lists with a common key commute", MOVING, **_commuting(lambda *_: True)),
    _ordering("a barrier commutes with any list", STRADDLING, **_commuting(_by_keys_alone)),
    _ordering(
        "a message is applied without a look for added partitions", MOVING, confirms_messages=False
    ),
    _ordering("a barrier is applied without that look", STRADDLING, confirms_barriers=False),
    _ordering("a pending barrier counts as incomplete", GROWING, waits_for_finish=False),
    _ordering("a skipped copy is awaited", SKIPPED, lacks_copy=True, passed_without=lambda *_: []),
    _ordering("barriers wait for each other", CROSSED, lacks_copy=True, deadlocked=lambda _: []),
)

REPLICAS = Part(name="stream-replicas", worlds=_WORLDS, mutants=tuple(map(_broken, _MUTANTS)))
