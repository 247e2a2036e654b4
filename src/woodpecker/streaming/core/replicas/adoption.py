"""How the snapshots that 0.6.0 listed in a user's log become those of a replica's record.

[C1150] A list of 0.6.0 is fenced before its snapshots are adopted. That release refuses a fenced
list, so it lists nothing more. What it deletes by an earlier list is in no later one [C253].

[C1151] The subscription that held the messages is deleted only after the record and its holds
exist. While it is left, the service repeats the adoption, and from level 11 on only whoever manages
the channel can change it.

[C1152] In 0.6.0, replicas of one name in different logs had nothing in common. If the name has other
snapshots already, a list is adopted as ``NAME@LOG``, and that log is refused under the plain name.

[C1153] A channel that was restored under a new name may depend on the list of its original, whose
snapshots will be deleted in time. It gets copies of them, unless they are in another store.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256

from woodpecker.log.rules import snapshots
from woodpecker.log.rules.channel_snapshots import Head, Listing, Owner
from woodpecker.streaming.core.replicas.names import own_prefix
from woodpecker.streaming.core.replicas.records import (
    ADOPTED,
    MOST_SNAPSHOTS,
    WHOLE,
    KeepPolicy,
    ReplicaRecord,
    SnapshotFolder,
    SnapshotHead,
    SnapshotObject,
    entry_of,
)


def owner_of(replica: str, channel: str, partition: int, created_tick: int) -> Owner:
    """Return what 0.6.0 called the replica of a whole channel, or of one of its partitions."""
    followed = channel if partition == WHOLE else f"{channel}:{partition}"
    return Owner(
        replica=replica, channel=followed, created_tick=created_tick, is_whole=partition == WHOLE
    )


def second_name(replica: str, log: str) -> str:
    """Return the name under which a list is adopted if its own is taken [C1152]."""
    return f"{replica}@{log}"


def lists_for(owner: Owner, log: str, listings: Iterable[Listing]) -> list[Listing]:
    """Return a replica's own list, and then those of its channel's originals [C1153]."""
    alike = [
        listing
        for listing in listings
        if (listing.owner.created_tick, listing.owner.is_whole)
        == (owner.created_tick, owner.is_whole)
    ]
    named = [one for one in alike if one.owner.replica == owner.replica] or [
        one for one in alike if second_name(one.owner.replica, log) == owner.replica
    ]
    return sorted(named, key=lambda listing: listing.owner.channel != owner.channel)


def head_of(old: Head, sizes: Mapping[str, int]) -> SnapshotHead | None:
    """Describe a snapshot, given the sizes of the stored objects. None means that it lacks a part."""
    prefix, stored = snapshots.prefix_of(old.owner.name), old.snapshot
    parts = snapshots.part_names(old.owner.name, stored)
    if not all(sizes.get(name) for name in parts):
        return None
    return SnapshotHead(
        replica=old.owner.replica,
        replica_id="",
        number=stored.seq,
        token=stored.token,
        positions=old.places,
        messages=old.messages,
        size=sum(sizes[name] for name in parts),
        form=ADOPTED,
        folder=SnapshotFolder(prefix=prefix),
        objects=tuple(SnapshotObject(name=x.removeprefix(prefix), size=sizes[x]) for x in parts),
        root=stored.digest.encode(),
    )


def id_of(owner: Owner, log: str) -> str:
    """Return the id of the record that adopts a list. It is not random, so a repeat finds its work."""
    return sha256(f"{owner.name} {owner.created_tick} {log}".encode()).hexdigest()[:32]


def is_taken(record: ReplicaRecord | None) -> bool:
    """Whether a name has, or has had, snapshots or an adopted list."""
    if record is None or record.is_adopting:
        return False
    return record.next_number > 1 or record.is_deleting


def reserved(found: ReplicaRecord | None, wanted: ReplicaRecord) -> ReplicaRecord | None:
    """Return the record that must precede the heads of ``wanted`` [C1202], unless the name is taken."""
    if is_taken(found):
        return None
    empty = replace(wanted, snapshots=(), folders=(), stored_bytes=0, is_adopting=True)
    return empty if found is None else _in_place_of(found, empty)


def completed(found: ReplicaRecord | None, wanted: ReplicaRecord) -> ReplicaRecord | None:
    """Return the record that lists the adopted snapshots, unless their reservation has ended."""
    if found is None or found.id != wanted.id or not found.is_adopting:
        return None
    return _in_place_of(found, wanted)


def _in_place_of(found: ReplicaRecord, new: ReplicaRecord) -> ReplicaRecord:
    return replace(new, pinned=found.pinned, next_number=max(found.next_number, new.next_number))


def adopted(
    empty: ReplicaRecord, own: SnapshotFolder, offered: Sequence[SnapshotHead], now_ms: int
) -> tuple[ReplicaRecord, list[SnapshotHead]]:
    """Return the record that lists the snapshots of one list, which are newest first, and their heads.

    Args:
        own: the folder of the channel's own list, whether or not it has one.
    """
    offered = offered[:MOST_SNAPSHOTS]
    # 0.6.0 did not store its options. These release no snapshot until a saver states its own.
    keep = KeepPolicy(snapshots=max(KeepPolicy().snapshots, len(offered)))
    heads = []
    for head in offered:
        folder = replace(own, prefix=head.folder.prefix)
        if folder != own and not own.store:
            folder = SnapshotFolder(prefix=own_prefix(empty.id))
        named = replace(head, replica=empty.name, partition=empty.partition, replica_id=empty.id)
        heads.append(replace(named, form=ADOPTED, folder=folder, keep=keep, saved_ms=now_ms))
    record = replace(
        empty,
        keep=keep,
        next_number=max((head.number for head in heads), default=1) + 1,
        snapshots=tuple(map(entry_of, heads)),
        folders=(own,) if any(head.folder == own for head in heads) else (),
    )
    return record, heads
