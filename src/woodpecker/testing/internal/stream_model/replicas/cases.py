"""The worlds and mutants of "stream-replicas"."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from woodpecker.core import channel_snapshots
from woodpecker.core.channel_snapshots import Head, Place
from woodpecker.core.snapshots import Kept, Snapshot
from woodpecker.streaming.core.read import replica_order
from woodpecker.streaming.core.read.replica_order import Stopped
from woodpecker.streaming.core.values import Position
from woodpecker.testing.internal.model.cases import Mutant, Part, World
from woodpecker.testing.internal.stream_model.replicas.ordering import OrderingModel, Write, copies
from woodpecker.testing.internal.stream_model.replicas.saving import (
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

BACKUP: dict[str, Any] = {"seqs": ((1, 1), (2, 2)), "backup_steps": (HOLD, COPY, CUT)}
RISING = ((1, 1), (1, 2), (2, 2))
RESTORED: dict[str, Any] = {"seqs": ((1, 2), (3, 2)), "is_restored": True}

# A producer that learns late of the added partition writes the second key's old value.
GROWING = (
    Write(0), *copies(1, 0, 1), Write(1), Write(2, follows=(1, 1)), Write(0),
    Write(2, follows=(0, 2)), *copies(2, 0, 1, 2), Write(2), Write(1),
)  # fmt: skip
# Partition 0 waits for the added one only through partition 1.
CHAINED = (Write(2), *copies(1, 1, 2), *copies(2, 0, 1), Write(0), Write(2))
SKIPPED = (Write(0), *copies(1, 0, 1, without=1), Write(1), Write(0))
CROSSED = (*copies(1, 0, 1, without=1), *copies(2, 0, 1), Write(1))


def _by_sum(
    kept: Kept, new: Head, keep: int, invalid: Kept, newest: Sequence[Place]
) -> Kept | None:
    is_behind = sum(one.seq for one in new.places) < sum(one.seq for one in newest)
    return None if is_behind else channel_snapshots.listed(kept, new, keep, invalid, ())


def _by_number(kept: Kept, new: Head, keep: int, invalid: Kept, _: object) -> Kept | None:
    return channel_snapshots.listed(kept, new, keep, invalid, ())


def _any_number(kept: Kept, new: Head, keep: int, _: Kept, newest: Sequence[Place]) -> Kept | None:
    return (new.snapshot, *kept)[:keep] if channel_snapshots.covers(new.places, newest) else None


def _is_unlisted(kept: Kept, name: str, object_name: str) -> bool:
    return all(object_name != channel_snapshots.head_name(name, one) for one in kept)


def _newest(kept: Kept, _: int) -> Snapshot | None:
    return kept[0] if kept else None


def _oldest(kept: Kept, _: int) -> Snapshot | None:
    return kept[-1] if kept else None


def _at_points(number: int, points: list[Position], places: list[Position], _: Stopped) -> bool:
    return replica_order.may_pass(number, points, places, {})


def _at_own_barriers(
    number: int, points: list[Position], places: list[Position], stopped: Stopped
) -> bool:
    direct = {at: one for at, one in stopped.items() if number in one.partitions}
    return replica_order.may_pass(number, points, places, direct)


def _saving(name: str, **changes: Any) -> World:
    return World(name=name, make=partial(SavingModel, **changes))


def _ordering(name: str, writes: tuple[Write, ...], **changes: Any) -> World:
    make = partial(OrderingModel, writes=writes, **changes)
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
    _ordering("barriers go to some of the partitions", CHAINED),
    _ordering("the copy of a barrier is skipped", SKIPPED, lacks_copy=True),
    _ordering("a missing copy makes barriers wait for each other", CROSSED, lacks_copy=True),
)
_MUTANTS = (
    _saving("snapshots are ordered by the sum of their seqs", listed=_by_sum),
    _saving("snapshots are ordered by their numbers alone", listed=_by_number),
    _saving("a snapshot with an outdated number is listed", listed=_any_number, seqs=RISING),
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
    _ordering("an added partition does not wait", GROWING, may_pass=lambda *_: True),
    _ordering("an added partition waits only once", GROWING, asks_again=False),
    _ordering("an added partition waits behind its own barrier", GROWING, may_pass=_at_points),
    _ordering("an added partition waits behind a chain", CHAINED, may_pass=_at_own_barriers),
    _ordering("a pending barrier counts as incomplete", GROWING, waits_for_finish=False),
    _ordering("a skipped copy is awaited", SKIPPED, lacks_copy=True, passed_without=lambda *_: []),
    _ordering("barriers wait for each other", CROSSED, lacks_copy=True, deadlocked=lambda _: []),
)

REPLICAS = Part(name="stream-replicas", worlds=_WORLDS, mutants=tuple(map(_broken, _MUTANTS)))
