"""What a restore takes from the folds of a backup for one channel, and the fold of its new log.

A channel shares its log with others, so it cannot be restored by copying that log. It gets a new,
empty log instead, whose first fold is built here rather than by replaying records: ``fold_after``
starts it, and ``add_partition`` and ``add_messages`` fill in each partition. In those two,
``source`` and ``old`` are the fold and the vcid in the backup, and ``fold`` and ``vcid`` the new ones.

[C248] All messages of such a channel are in slices, with the offsets, positions and times that they
had. The new log begins after the last seq of every log that they came from, so the positions of
subscriptions stay valid. Only committed messages are copied.

[C249] A broadcast that had reached only some partitions is added at the end of the others. No
coordinator would finish it, and a replica cannot pass a barrier that lacks a copy.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from woodpecker.log.rules.ids import MAX_NAME_CHARS
from woodpecker.streaming.core.archive.records import ArchiveObject, Extension, Slice
from woodpecker.streaming.core.archive.search import log_begins
from woodpecker.streaming.core.batch_meta import TxnRecords
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.channels import broadcasts as broadcast_rules
from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.channels.topic_policy import policy_of
from woodpecker.streaming.core.features import COUNTING, SUBSCRIPTIONS_IN_LOG
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.rules import copies_of
from woodpecker.streaming.core.mirror.source import former_source_of, source_of
from woodpecker.streaming.core.offsets import Offsets, counted
from woodpecker.streaming.core.queues.dead_letters import DEFAULT_SUFFIX
from woodpecker.streaming.core.queues.records import QueueRow
from woodpecker.streaming.core.records import BroadcastRecord, VchannelRecord, partition_name
from woodpecker.streaming.core.replicas.records import WHOLE
from woodpecker.streaming.core.tables.holds import Hold
from woodpecker.streaming.core.tables.key_guards import KeyGuard
from woodpecker.streaming.core.tables.mirrors import LastCopy
from woodpecker.streaming.core.tables.transactional_ids import Phase
from woodpecker.streaming.core.values import GrowthCut

Txn = tuple[int, int]  # the producer id and the number of a Kafka transaction


def committing(fold: Fold) -> set[Txn]:
    """Return the transactions that this log has decided to commit. Markers may be missing [C70]."""
    return {
        (row.opened_by[0], row.number)
        for row in fold.transactional_ids.values()
        if row.is_commit and row.phase is not Phase.OPEN
    }


def is_committed(fold: Fold, vcid: int, batch: TxnRecords, decided: Container[Txn]) -> bool:
    """Judge a batch beyond the archive. A transaction that is still open is aborted [C227]."""
    txn = batch.producer, batch.number
    if (vcid, *txn) in fold.aborted_txns:
        return False
    found = fold.open_txns.of(vcid, batch.producer)
    has_ended = found is None or found.number != batch.number
    # The backup may have been taken between the coordinator's decision and this log's marker.
    return has_ended or txn in decided


def offsets_of_groups(
    fold: Fold, vcids: Container[int], decided: Container[Txn], *, is_mirror: bool
) -> Iterator[tuple[str, dict[int, Committed]]]:
    """Yield the groups of a log that have offsets in these partitions, with those offsets."""
    # Closing a transaction removes its offsets, and the backup's fold must stay as it is.
    pending = fold.pending_offsets.copy()
    for name in sorted({*fold.groups, *pending}):
        offsets = dict(fold.groups[name].offsets) if name in fold.groups else {}
        if is_mirror:
            # The copier writes them again, but would never overwrite ours [C270].
            for vcid in copies_of(fold, name):
                offsets.pop(vcid, None)
        for txn in fold.open_txns.get(name, ()):
            is_commit = (txn.producer, txn.number) in decided
            offsets |= pending.close(name, txn.producer, is_commit=is_commit)
        if found := {vcid: offset for vcid, offset in offsets.items() if vcid in vcids}:
            yield name, found


def missing_copies(
    broadcasts: Iterable[BroadcastRecord], sources: Mapping[int, Fold]
) -> list[tuple[int, BroadcastCopy]]:
    """Return the vcids and copies to add, in their order, given the fold of each partition [C249]."""
    missing: list[tuple[int, BroadcastCopy]] = []
    for record in sorted(broadcasts, key=lambda broadcast: broadcast.id):
        lacking = [
            (vcid, copy)
            for (_, vcid), copy in broadcast_rules.copies_of(record).items()
            if vcid in sources
            and record.id >= sources[vcid].broadcasts.broadcast_floor
            and (record.id, vcid) not in sources[vcid].broadcasts
        ]
        # One that has reached no partition stays out, so that a repeat of its key sends it [C890].
        if len(lacking) < sum(vcid in sources for _, vcid in record.targets):
            missing += lacking
    return missing


def empty_fold(*, seq: int, tick: int, term: int, level: int) -> Fold:
    """Return the fold of a log without channels, which was closed just before ``seq``."""
    fold = Fold(
        next_seq=seq, last_tick=tick, limit=tick + 1, term=term, features=level, is_closed=True
    )
    # No record will ever switch these features on in the new log, so they hold from its start.
    fold.counted_from = 0 if level >= COUNTING else -1
    fold.subscriptions.subscriptions_from = 0 if level >= SUBSCRIPTIONS_IN_LOG else -1
    return fold


def add_empty(fold: Fold, vcid: int, name: str, age_s: int | None) -> None:
    """Add a partition without messages to a fold that no leader has used yet."""
    fold.vchannels[vcid] = Vchannel(
        name=name, seq=fold.next_seq - 1, tick=fold.last_tick, retention_age_s=age_s
    )
    if fold.counted_from >= 0:
        fold.offsets[vcid] = Offsets()


def fold_after(sources: Sequence[Fold], level: int, added: int = 0) -> Fold:
    """Return the empty fold of a log that continues all of these [C248].

    Args:
        added: how many seqs and ticks to leave free for missing copies.
    """
    return empty_fold(
        seq=max(source.next_seq for source in sources) + 1 + added,
        tick=max(max(source.last_tick, source.limit) for source in sources) + added,
        term=max(source.term for source in sources),
        level=level,
    )


def add_partition(
    fold: Fold,
    topic: VchannelRecord,
    vcid: int,
    index: int,
    source: Fold,
    old: int,
    *,
    without: Container[str] = (),
) -> None:
    """Copy the rows of the partition ``old`` that do not concern its messages or its producers.

    ``without`` names the subscriptions that are left out.
    """
    fold.vchannels[vcid] = replace(
        source.vchannels[old],
        name=partition_name(topic.name, index),
        retention_age_s=topic.retention_age_s,
    )
    fold.policies.set(vcid, policy_of(topic.attributes))
    # The record may be older than a growth that the logs show.
    if cuts := tuple(cut for cut in source.growths.of(old) if cut.count <= topic.partitions):
        fold.growths[vcid] = cuts
    fold.last_writes.update({vcid: source.last_writes[old]} if old in source.last_writes else {})
    if old in source.finished:
        fold.finished[vcid] = fold.next_seq - 1
    if old in source.key_guards:
        # The number of partitions may differ from the guard's, so they must agree again [C1239].
        fold.key_guards[vcid] = KeyGuard(index, topic.partitions, fold.next_seq)
    for key in source.queues.keys_of(old):
        row = _renamed(source.queues[key], source.vchannels[old].topic, topic.name)
        fold.queues.put((vcid, key[1]), row)
    for key in source.subscriptions.keys_of(old):
        if key[1] not in without:
            fold.subscriptions.put((vcid, key[1]), source.subscriptions[key])
    for _, name in source.owners.keys_of(old):
        if name not in without:
            fold.owners.put((vcid, name), source.owners[old, name])
    if source_of(topic.attributes) is not None:
        fold.mirrors[vcid] = source.mirrors.get(old, LastCopy())
    elif former_source_of(topic.attributes) is not None and old in source.promotions:
        fold.promotions[vcid] = source.promotions[old]
        if old in source.promoted_copies:
            fold.promoted_copies[vcid] = source.promoted_copies[old]


def start_redrive_counts(fold: Fold) -> None:
    """Have the queues count the letters that come back, which needs feature level 12 [C1604].

    The dead-letter channel may have the progress of a redrive that ran after the backup. Without a
    count, the next redrive would assume that the restored queue has had those letters.
    """
    for key, row in list(fold.queues.items()):
        if row.dead and row.redrives.sent_back < 0:
            redrives = structs.replace(row.redrives, sent_back=0)
            fold.queues[key] = structs.replace(row, redrives=redrives)


def _renamed(row: QueueRow, old: str, new: str) -> QueueRow:
    """Return the queue with the new name's default dead-letter channel, if it had the old one's."""
    target = new + DEFAULT_SUFFIX
    if row.settings.dead_letters != old + DEFAULT_SUFFIX or len(target) > MAX_NAME_CHARS:
        return row
    return structs.replace(row, settings=structs.replace(row.settings, dead_letters=target))


def add_holds(
    fold: Fold, vcid: int, index: int, source: Fold, old: int, replicas: Iterable[tuple[str, int]]
) -> None:
    """Give a partition the holds of the restored replicas, which are given with their partitions.

    One that the backup lacks keeps everything, until the coordinator sets it from the record.
    """
    for name, partition in replicas:
        if partition in (WHOLE, index):
            holder = name, partition == WHOLE
            fold.holds.put((vcid, holder), source.holds.get((old, holder)) or Hold(0, 0, 0))


def finish_growth(fold: Fold, vcids: Iterable[int]) -> None:
    """Cut a topic's partitions at their ends if the backup has a cut for only some of them [C960]."""
    counts = {vcid: growth.last_count(fold.growths.of(vcid)) for vcid in vcids}
    count = growth.unfinished(len(counts), counts.values())
    for vcid in [vcid for vcid, own in counts.items() if own < count]:
        fold.growths.add(vcid, GrowthCut(count, fold.next_seq - 1, fold.offsets[vcid].next))


def add_messages(
    fold: Fold,
    vcid: int,
    source: Fold,
    old: int,
    slices: Sequence[Slice],
    objects: Mapping[int, ArchiveObject],
    *,
    begin: int,
    end: int,
    added: int = 0,
) -> None:
    """Give a partition its messages, all of which are in these slices.

    Args:
        begin: the seq from which its log was read.
        end: its next offset, for a log that does not count them.
        added: how many missing copies follow the messages of the backup.
    """
    offsets, seq = source.offsets.get(old, Offsets(next=end)), fold.next_seq
    if added:
        offsets = counted(offsets, added, fold.last_tick // 1000)
    if log_begins(source, old, source.next_seq) < begin:
        # Without an archive, a channel begins where its log does [C57].
        fold.vchannels.trim(vcid, begin)
        start = slices[0].first_offset if slices else offsets.next
        offsets = structs.replace(offsets, start=max(offsets.start, start))
    # A stored start belongs to one trim, and is outdated if the channel was trimmed further above.
    has_same_trim = fold.vchannels[vcid].trim_before == source.vchannels[old].trim_before
    if old in source.starts and has_same_trim:
        fold.starts[vcid] = source.starts[old]
    fold.offsets[vcid] = offsets
    fold.archive_objects.add_slices(slices, objects, fold.last_tick)
    # The archive reaches the new log's first seq, so no reader looks for older messages in that log.
    everything = Extension(
        vcid, from_seq=0, end_seq=seq, end_offset=offsets.next, low=seq, slices=tuple(slices)
    )
    fold.archives.extend(everything)
    # Compaction continues where it was, and still knows which tombstones it has removed.
    before = source.archives.of(old)
    fold.archives[vcid] = structs.replace(
        fold.archives[vcid], clean_offset=before.clean_offset, tombstones_end=before.tombstones_end
    )
