"""The record of a replica in a backup, in a restored channel, and after a repair.

[C1201] A copy of a record has no leases, and lists no snapshot that is ahead of its channel's copy.

[C1202] A save gets its number in the record before it stores a head. So a head with a number that
the record has not given out proves that the record is old. Such a record decides nothing until a
repair has listed the snapshots again, and has skipped every number that an object has.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from woodpecker.log.rules.channel_snapshots import covers
from woodpecker.log.rules.guests import Guest, GuestSnapshot
from woodpecker.log.rules.staleness import StaleMetadata, stale_error
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.records import (
    MOST_SNAPSHOTS,
    WHOLE,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
    entry_of,
)


def replica_text(channel: str, replica: str, partition: int) -> str:
    """Name a replica in a message."""
    return f"replica {replica!r} of channel {followed_name(channel, partition)!r}"


def followed_name(channel: str, partition: int) -> str:
    """Return the name by which commands take the channel, or the partition, that a replica follows."""
    return channel if partition == WHOLE else f"{channel}:{partition}"


def with_only(record: ReplicaRecord, heads: Sequence[SnapshotHead]) -> ReplicaRecord:
    """Return a record without leases that lists these snapshots, which are newest first [C1201]."""
    known = {entry.token: entry for entry in record.snapshots}
    listed = tuple(known.get(head.token) or entry_of(head) for head in heads)
    # The original may still run, and need what it has in other stores.
    folders = tuple(folder for folder in record.folders if not folder.store)
    return replace(record, snapshots=listed, retired=(), saving=None, pinned=(), folders=folders)


def in_hidden_log(head: SnapshotHead, replica_id: str) -> SnapshotHead:
    """Return the head of a copy under another id. Only parts in another store stay where they are."""
    folder = (
        head.folder if head.folder.store else SnapshotFolder(prefix=names.own_prefix(replica_id))
    )
    return replace(head, replica_id=replica_id, folder=folder)


def objects_in(folder: SnapshotFolder, heads: Iterable[SnapshotHead]) -> Iterator[str]:
    """Yield the full names of the heads and parts that some snapshots have in a folder."""
    for head in heads:
        if not folder.log:
            yield names.head_name(head.replica_id, head.number, head.token)
        if head.folder == folder:
            yield from (folder.prefix + obj.name for obj in head.objects)


def highest_number(prefix: str, objects: Iterable[str]) -> int:
    """Return the highest number of a save among the full names of some objects, or 0."""
    return max((names.number_of(prefix, name) or 0 for name in objects), default=0)


def newest_heads(objects: Iterable[str]) -> dict[str, tuple[int, str]]:
    """Return the number and the name of each id's newest head among the objects of a hidden log."""
    newest = {}
    for name in sorted(filter(names.is_head, objects)):
        replica_id = name.removeprefix(names.OBJECT_PREFIX).partition("/")[0]
        if number := names.number_of(names.own_prefix(replica_id), name):
            newest[replica_id] = number, name
    return newest


def is_old(record: ReplicaRecord, newest: Mapping[str, tuple[int, str]]) -> bool:
    """Whether a record is older than the ``newest_heads`` that were listed before it was read."""
    return record.id in newest and newest[record.id][0] >= record.next_number


def too_old(replica: str) -> StaleMetadata:
    """Return the error for a record that is old or lost [C1202]."""
    return stale_error(f"{replica} has snapshots that the metadata does not know", where=replica)


def guest_of(
    record: ReplicaRecord,
    channel: str,
    folder: SnapshotFolder,
    heads: Iterable[SnapshotHead],
    hidden_log: str,
) -> Guest:
    """Return what a user's log is told of a replica's folder in it."""
    own = sorted((head for head in heads if head.folder == folder), key=lambda head: -head.number)
    return Guest(
        replica=record.name,
        channel=followed_name(channel, record.partition),
        is_whole=record.partition == WHOLE,
        log=folder.log,
        prefix=folder.prefix,
        hidden_log="" if folder.store else hidden_log,
        snapshots=tuple(
            GuestSnapshot(number=head.number, size_bytes=head.size, saved_ms=head.saved_ms)
            for head in own
        ),
    )


def relisted(
    found: ReplicaRecord | None, newest: SnapshotHead, usable: Sequence[SnapshotHead], log_id: str
) -> ReplicaRecord:
    """Return the record that lists the usable snapshots with the id of the newest head again [C1202].

    Args:
        log_id: that of the hidden log.
    """
    heads: list[SnapshotHead] = []
    for head in sorted(usable, key=lambda candidate: candidate.number, reverse=True):
        # Each listed snapshot contains all older ones [C850].
        if not heads or (
            head.number < heads[-1].number and covers(heads[-1].positions, head.positions)
        ):
            heads.append(head)
    if found is None or found.id != newest.replica_id:
        found = ReplicaRecord(name=newest.replica, partition=newest.partition, id=newest.replica_id)
    # A restored copy only borrows its original's folder in another store.
    own = (
        head.folder
        for head in (newest, *usable)
        if head.folder.log
        and (not head.folder.store or head.folder.prefix == names.guest_prefix(found.id, log_id))
    )
    return replace(
        # An empty list would turn the damaged snapshots into garbage, which may yet be repaired.
        with_only(found, heads[:MOST_SNAPSHOTS] or [newest]),
        keep=newest.keep,
        next_number=max(found.next_number, newest.number + 1),
        folders=tuple(dict.fromkeys((*found.folders, *own))),
        is_deleting=False,
    )
