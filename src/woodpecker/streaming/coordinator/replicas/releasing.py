"""Gives up the messages and objects that a replica's record does not need.

[C852] Whoever moves a replica's holds, trims for it or deletes its objects reads the record first,
and then checks that no backup holds the log [L33]. A backup reads the record under its hold and
before its cut. So the snapshots that it copies are neither ahead of its cut nor behind the
channel's start.
"""

from collections.abc import Callable, Sequence

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog, SeenRecord
from woodpecker.streaming.coordinator.replicas.partitions import FollowedPartitions, position_of
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.replicas import copies, garbage, names, rules
from woodpecker.streaming.core.replicas.garbage import FolderSweep
from woodpecker.streaming.core.replicas.records import (
    ListedSnapshot,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
)
from woodpecker.streaming.core.values import Position

HEADS_AT_ONCE = 8


class Postponed(Exception):
    """A backup holds the log, or the record has just changed. Nothing is wrong: try again later."""


async def read_heads(
    log: HiddenLog,
    record: ReplicaRecord,
    snapshots: Sequence[ListedSnapshot],
    *,
    afresh: bool = False,
) -> tuple[dict[int, SnapshotHead], dict[int, str]]:
    """Return the intact heads by number, as ``HiddenLog.head`` does, and the others' problems."""
    heads, problems = dict[int, SnapshotHead](), dict[int, str]()

    async def read(snapshot: ListedSnapshot) -> None:
        try:
            heads[snapshot.number] = await log.head(record.id, snapshot, afresh=afresh)
        except StaleMetadata:
            raise
        except Corrupt as error:
            problems[snapshot.number] = str(error)

    await in_pool(read, snapshots, HEADS_AT_ONCE)
    return heads, problems


def own_folder(record: ReplicaRecord) -> SnapshotFolder:
    """Return a replica's folder in the hidden log."""
    return SnapshotFolder(prefix=names.own_prefix(record.id))


async def release(
    log: HiddenLog,
    partitions: FollowedPartitions,
    name: str,
    *,
    trims: bool,
    on_loss: Callable[[], None],
) -> SeenRecord:
    """Set a replica's holds, trim, delete its garbage, and return the record that allowed that.

    It calls ``on_loss`` if a snapshot that counts as intact lacks an object.

    Raises: Postponed, Refused, and the errors of the store.
    """
    seen: SeenRecord | None = None

    async def wanted() -> Sequence[Position] | None:
        nonlocal seen
        seen = await log.load(name, partitions.partition)
        positions = await _held_positions(log, seen.record, partitions.first_number)
        if positions != () and await log.is_held():
            raise Postponed
        if positions and trims and seen.record is not None and not seen.record.keep.trims:
            raise Postponed
        return positions

    refusal = None
    try:
        await partitions.hold(name, wanted, trim=trims)
    except Refused as error:
        # The garbage goes all the same, because it may be what has filled a leader's disk.
        refusal = error
    seen = seen or await log.load(name, partitions.partition)
    if seen.record is not None and not await sweep(log, seen.record, partitions.channel):
        on_loss()
    if refusal is not None:
        raise refusal
    return seen


async def _held_positions(
    log: HiddenLog, record: ReplicaRecord | None, first_number: int
) -> Sequence[Position] | None:
    if record is None or record.is_deleting:
        return None
    number = rules.held_from(record, log.env.runtime.now_us())
    oldest = [snapshot for snapshot in rules.needed(record) if snapshot.number == number]
    heads, _ = await read_heads(log, record, oldest)
    saved = heads[number].positions if heads else ()
    return tuple(position_of(position, at) for at, position in enumerate(saved, first_number))


async def sweep(log: HiddenLog, record: ReplicaRecord, channel: str = "") -> bool:
    """Delete a replica's garbage in the service's store [C1113]. Raises: as ``release``.

    Returns: whether the snapshots that count as intact have all their objects there.
    """
    if record.next_number == 1:
        return True
    heads, _ = await read_heads(log, record, rules.needed(record))
    intact, is_whole = [heads[x.number] for x in rules.intact(record) if x.number in heads], True
    # The heads go first, so that a repair never finds one whose parts are gone.
    for folder in (own_folder(record), *(one for one in record.folders if not one.store)):
        if (allowed := rules.sweep_of(record, folder, heads)) is not None:
            guest = copies.guest_of(record, channel, folder, heads.values(), log.name)
            is_used = guest.snapshots or (record.saving and record.saving.folder == folder)
            if folder.log and is_used:
                await log.note_guest(guest)
            stored = await log.sizes(folder)
            is_whole &= all(name in stored for name in copies.objects_in(folder, intact))
            doomed = garbage.garbage(allowed, stored)
            doomed.sort(key=names.is_head, reverse=True)
            if folder.log and doomed and await log.is_held():
                raise Postponed
            if not await log.delete_unless_held(folder, doomed):
                raise Postponed
            if folder.log and not is_used:
                await log.forget_guest(guest)
    return is_whole


async def distant_sweeps(log: HiddenLog, record: ReplicaRecord) -> list[FolderSweep]:
    """Return what a client may delete in the logs of other stores."""
    distant = [folder for folder in record.folders if folder.store]
    if not distant or await log.is_held():
        return []
    heads, _ = await read_heads(log, record, rules.needed(record))
    return [found for folder in distant if (found := rules.sweep_of(record, folder, heads))]


async def sweep_strays(log: HiddenLog) -> None:
    """Delete the parts that reached a hidden log after their replica was deleted.

    Raises: Postponed, and the errors of the store.
    """
    everything = SnapshotFolder(prefix=names.OBJECT_PREFIX)
    found = await log.sizes(everything)
    ids = [seen.record.id for seen in await log.records() if seen.record is not None]
    if not await log.delete_unless_held(everything, garbage.strays(found, ids)):
        raise Postponed


async def drop(log: HiddenLog) -> None:
    """Delete a deleted channel's hidden log, and its parts in users' logs. Raises: as ``release``."""
    try:
        found = await log.records()
    except StaleMetadata:
        raise
    except Corrupt:
        found = []  # a damaged record must not keep its channel from being deleted
    if any(seen.record and seen.record.folders for seen in found):
        # The marks tell a later coordinator to finish this, if a backup is in the way now.
        marked = [
            await log.change(seen.record.name, seen.record.partition, _deleting, seen)
            for seen in found
            if seen.record is not None
        ]
        for seen in marked:
            if seen.record is not None and seen.record.folders:
                await sweep(log, seen.record)
    await log.delete()


def _deleting(record: ReplicaRecord | None) -> ReplicaRecord | None:
    return record and rules.deleting(record)
