"""Prepares logs that were imported from a backup, or have lost their end, for their next leaders.

``core/backup/restoring.py`` has the rules. Each log is folded here exactly as a leader will fold it, so a
restore that succeeds can be served.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace

from msgspec import structs

from woodpecker import Log
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.text import counted
from woodpecker.errors import Corrupt
from woodpecker.log.read.written import written_batches
from woodpecker.streaming.codec.cursors import decode_cursor, encode_cursor
from woodpecker.streaming.codec.records import CHECKPOINTS
from woodpecker.streaming.core.archive import rules as archive
from woodpecker.streaming.core.backup.expiry import AgeLimits, Span, span_of
from woodpecker.streaming.core.backup.restoring import (
    Contents,
    abort_kafka_transactions,
    borrowed_by,
    can_open,
    group_within,
    is_within,
    missing_in_ancestors,
    missing_objects,
    pending_within,
    queue_after_loss,
    remove_group_members,
    subscription_within,
    with_letters_unsent,
)
from woodpecker.streaming.core.channels import reconciling
from woodpecker.streaming.core.channels.growth import Cuts
from woodpecker.streaming.core.channels.inheritance import missing_queues
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.share import ShareGroup
from woodpecker.streaming.core.queues.records import QueueProgress, QueueRow, QueueSettings
from woodpecker.streaming.core.records import (
    CheckpointRef,
    CheckpointsRecord,
    Life,
    VchannelRecord,
)
from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of, splits_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read.log_batch import pieces_of
from woodpecker.streaming.node.subscriptions.in_cursors import vcid_of
from woodpecker.streaming.node.upkeep import checkpoints
from woodpecker.streaming.node.upkeep.forks import save_fork
from woodpecker.streaming.node.upkeep.offset_index import OffsetIndex, drop_parts_beyond
from woodpecker.streaming.node.upkeep.reports import drop_reports

_log = logging.getLogger("woodpecker.backup")


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedLog:
    """The imported log of a pchannel.

    Attributes:
        checkpoints: those that the backup lists for it.
        tail_before: its tail before any log was copied. Older backups do not have it.
    """

    pchannel: str
    log: Log
    checkpoints: Sequence[CheckpointRef]
    tail_before: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared:
    """What a restore has found in all logs together.

    Attributes:
        channels: the records to store, by name.
        ends: the next offset of each channel, by vcid.
        queues: the settings of the queues that share groups lack, by vcid and name.
        broken: an error for each log that lacks something, or that no leader could open.
    """

    channels: Mapping[str, VchannelRecord]
    ends: Mapping[int, int]
    queues: Mapping[tuple[int, str], QueueSettings]
    broken: Sequence[Corrupt]


class Restoring:
    """Prepares the pchannels of one restore, before any node serves them."""

    def __init__(self, records: StreamRecords, runtime: Runtime) -> None:
        self._records = records
        self._runtime = runtime

    async def prepare(
        self,
        logs: Sequence[CopiedLog],
        channels: Sequence[VchannelRecord],
        layout: LayoutRecord,
        *,
        term: int,
        next_vcid: int,
        ages: AgeLimits | None = None,
    ) -> Prepared:
        """Make the logs of a backup agree with each other, and mark records that they contradict.

        Args:
            channels: the records in the backup. A channel that no log knows yet counts as empty.
            term: the term at which the logs continue.
            next_vcid: the coordinators had given out only lower vcids when the backup ended.
            ages: decides which topics lose their age limit. Without it, none does.

        Raises: Unavailable, OutcomeUnknown; InvalidRequest if the format is newer.
        """
        ends = {channel.vcid: 0 for channel in channels if channel.state is not Life.DELETED}
        held: dict[int, reconciling.Retention] = {}
        cuts: dict[int, Cuts] = {}
        deleted: set[int] = set()
        retired: set[int] = set()
        groups: dict[str, ShareGroup] = {}
        queues: dict[tuple[int, str], QueueSettings] = {}
        usable: list[CopiedLog] = []
        broken: list[Corrupt] = []
        spans: dict[int, Span] = {}
        holder_of = holders_of(layout).of
        copies = {copied.pchannel: await _contents_of(copied.log) for copied in logs}
        for copied in logs:
            try:
                fold = await self._open(copied, layout)
            except Corrupt as error:
                broken.append(error)
                continue
            if lacking := _lacking(copied.pchannel, fold, layout, copies):
                name = copied.log.name
                broken.append(Corrupt(f"log {name!r} lacks {lacking}", where=name))
            usable.append(copied)
            spans.update((vcid, span) for vcid in fold.vchannels if (span := span_of(fold, vcid)))
            await save_fork(copied.log, fold, term, is_loss=False)
            ends.update((vcid, offsets.next) for vcid, offsets in fold.offsets.items())
            held |= reconciling.retention_in(fold)
            cuts |= fold.growths
            placed = (
                channel.vcid
                for channel in channels
                if holder_of(channel.pchannel, channel.vcid) == copied.pchannel
            )
            deleted |= fold.deleted
            retired.update(filter(fold.vchannels.is_retired, placed))
            groups |= fold.share_groups
            queues |= {key: row.settings for key, row in fold.queues.items()}
        # A log also counts an old vcid as retired if its channel is in another log [C11].
        deleted |= retired.difference(held)
        if ages is not None:
            channels = ages.of_channels(channels, spans)
        records = reconciling.marked_records(channels, held, deleted, cuts)
        marked = {record.name: record for record in records}
        missing = missing_queues(groups, queues, marked)
        prepared = Prepared(channels=marked, ends=ends, queues=missing, broken=broken)
        # Folds can be large, so each log is folded a second time instead of being kept in memory.
        for copied in usable:
            await self._correct(copied, prepared, next_vcid)
        return prepared

    async def _open(self, copied: CopiedLog, layout: LayoutRecord) -> Fold:
        """Drop the objects that are ahead of a copy, and return the fold that a leader will serve."""
        log, pchannel = copied.log, copied.pchannel
        await self._choose_checkpoints(log, copied.checkpoints)
        await drop_parts_beyond(log, await log.tail())
        await drop_reports(log)
        fold, _ = await self._fold(log)
        # The copy may end before its ``Cede`` records, which its next leader then writes [C205].
        for split in splits_of(layout, pchannel):
            fold.cede(split.cession)
        return fold

    async def _correct(self, copied: CopiedLog, prepared: Prepared, next_vcid: int) -> None:
        """Correct a log's fold and save it as the only checkpoint, so that no leader undoes that.

        Appending records instead would need a writer, and a log in quorum mode has no journals yet.
        """
        log = copied.log
        fold, index = await self._fold(log)
        before = fold.copy()
        _follow_records(fold, prepared.channels, next_vcid)
        await _rewind_subscriptions(log, fold)
        await _unsend_letters(copied, fold)
        _add_queues(fold, prepared.queues)
        self._renew_queues(fold)
        _rewind_groups(fold, prepared.ends)
        abort_kafka_transactions(fold)
        remove_group_members(fold, self._runtime.now_us())
        if fold != before:
            await self._save_as_only_checkpoint(log, fold, index)

    async def rewind_after_loss(self, log: Log) -> None:
        """Drop what refers to the lost end of a log, before those seqs are used again [C59].

        Raises: Corrupt: no checkpoint lies within what is left. Unavailable, OutcomeUnknown.
        """
        earliest, tail = await log.earliest(), await log.tail()
        record = (await self._records.load(CHECKPOINTS.key(log.log_id))).record
        refs = () if record is None else record.refs
        if not can_open((ref.seq for ref in refs), earliest=earliest, tail=tail):
            raise Corrupt(
                f"log {log.name!r} has lost its entries from seq {tail} on, and has no earlier "
                "checkpoint: restore a backup",
                where=log.name,
            )
        await self._choose_checkpoints(log, refs)
        await drop_parts_beyond(log, tail)
        fold, index = await self._fold(log)
        await _rewind_subscriptions(log, fold)
        abort_kafka_transactions(fold)
        # Other logs may know epochs that this one has lost. Without the log's id in its row, each
        # transactional id gets a new producer id, as it does after a restore [C73].
        rows = fold.transactional_ids
        rows.update({name: structs.replace(row, log_id="") for name, row in rows.items()})
        if self._renew_queues(fold) or rows:
            await self._save_as_only_checkpoint(log, fold, index)

    async def rename_channels(self, log: Log, names: Mapping[int, str]) -> None:
        """Give the channels of a log that nobody leads new names, which are listed by vcid."""
        fold, index = await self._fold(log)
        for vcid in names.keys() & fold.vchannels.keys():
            fold.vchannels[vcid] = replace(fold.vchannels[vcid], name=names[vcid])
        await self._save_as_only_checkpoint(log, fold, index)

    def _renew_queues(self, fold: Fold) -> bool:
        """Give each queue a new generation, and return whether there is any [C85]."""
        now_us = self._runtime.now_us()
        fold.queues.update({key: queue_after_loss(row, now_us) for key, row in fold.queues.items()})
        return bool(fold.queues)

    async def _choose_checkpoints(self, log: Log, named: Sequence[CheckpointRef]) -> None:
        """Keep the newest checkpoints that lie within the restored log.

        Later checkpoints describe entries that the backup does not contain.
        """
        earliest, tail = await log.earliest(), await log.tail()
        there = [obj.name for obj in await log.objects.list(checkpoints.PREFIX)]
        found = [ref for ref in named if ref.object in there]
        usable = [ref for ref in found if is_within(ref.seq, earliest=earliest, tail=tail)]
        if not usable and earliest > 0:
            # Backups made by older versions may contain a checkpoint that their index omits.
            found = [
                ref
                for name in reversed(there)
                if (ref := await checkpoints.examine(log, name, self._runtime))
            ]
            usable = [ref for ref in found if is_within(ref.seq, earliest=earliest, tail=tail)]
        await self._keep_only(log, usable[: checkpoints.KEPT])

    async def _keep_only(self, log: Log, refs: Sequence[CheckpointRef]) -> None:
        def decide(found: CheckpointsRecord | None) -> CheckpointsRecord:
            return replace(found or CheckpointsRecord(), checkpoints=tuple(refs), reserve=())

        await self._records.change(CHECKPOINTS.key(log.log_id), decide)
        there = {obj.name for obj in await log.objects.list(checkpoints.PREFIX)}
        await log.objects.delete(*sorted(there - {ref.object for ref in refs}))

    async def _fold(self, log: Log) -> tuple[Fold, OffsetIndex]:
        fold = await checkpoints.load_checkpoint(self._records, log, self._runtime)
        index = OffsetIndex(log, fold)
        await checkpoints.fold_rest(
            log, fold, await log.tail(), checkpoints.ReplayProgress(), index
        )
        return fold, index

    async def _save_as_only_checkpoint(self, log: Log, fold: Fold, index: OffsetIndex) -> None:
        token = self._runtime.token()
        index.cut(fold)
        await index.save(fold, token=token)
        await index.drop_trimmed(await log.earliest())
        name = checkpoints.name_of(fold.next_seq, token)
        await self._keep_only(
            log, [await checkpoints.put_checkpoint(log, self._runtime, fold, name)]
        )


def _lacking(
    pchannel: str, fold: Fold, layout: LayoutRecord, copies: Mapping[str, Contents]
) -> str | None:
    """Describe something that the fold names and the backup lacks, if anything [C61] [C217]."""
    if missing := missing_objects(fold, copies[pchannel].objects):
        return f"{counted(len(missing), 'object')} of its archive, such as {missing[0]}"
    return missing_in_ancestors(layout, pchannel, borrowed_by(fold), copies)


def _follow_records(fold: Fold, channels: Mapping[str, VchannelRecord], next_vcid: int) -> None:
    """Drop the channels that have no record, and pause the retention of unsettled ones [C132]."""
    for vcid, channel in list(fold.vchannels.items()):
        record = channels.get(channel.name)
        if record is None or record.vcid != vcid or record.state is Life.DELETED:
            # It was created or deleted during the backup. Nobody could ever free its space.
            if vcid < next_vcid:
                fold.drop_channel(vcid, fold.last_tick)
        elif channels.get(record.topic, record).is_policy_unsettled:
            reconciling.suspend_retention(fold, vcid)


async def _unsend_letters(copied: CopiedLog, fold: Fold) -> None:
    """Have the queues send those dead letters again that the backup may lack [C133]."""
    during: dict[tuple[int, str], list[QueueProgress]] = {
        key: [] for key, row in fold.queues.items() if row.settings.dead_letters
    }
    if not during or copied.tail_before is None:
        return
    log = copied.log
    begin = max(copied.tail_before, await log.earliest())
    if begin >= fold.next_seq:
        return
    async with aclosing(written_batches(log, begin, fold.next_seq)) as batches:
        async for batch in batches:
            for piece in pieces_of(batch, log.name):
                body = piece.meta.column.body
                if isinstance(body, QueueProgress) and (body.dead or body.rejected):
                    during.get((body.channel, body.name), []).append(body)
    for key, records in during.items():
        fold.queues[key] = with_letters_unsent(fold.queues[key], records)


def _rewind_groups(fold: Fold, ends: Mapping[int, int]) -> None:
    groups = {name: group_within(group, ends) for name, group in fold.groups.items()}
    pending = {name: pending_within(ones, ends) for name, ones in fold.pending_offsets.items()}
    moved = {name for name, group in groups.items() if group != fold.groups[name]}
    moved |= {name for name, ones in pending.items() if ones != fold.pending_offsets[name]}
    fold.groups.update(groups)
    fold.pending_offsets.update(pending)
    for group in sorted(moved):
        _log.warning(
            "group %r had read messages that are newer than the backup; "
            "it continues at the end of the restored partitions",
            group,
        )


def _add_queues(fold: Fold, missing: Mapping[tuple[int, str], QueueSettings]) -> None:
    for (vcid, name), settings in missing.items():
        if vcid in fold.offsets:
            end = fold.offsets[vcid].next
            fold.queues.put((vcid, name), QueueRow(settings=settings, generation=0, first=end))


async def _contents_of(log: Log) -> Contents:
    names = {obj.name for obj in await log.objects.list(archive.PREFIX)}
    return Contents(earliest=await log.earliest(), objects=names)


async def _rewind_subscriptions(log: Log, fold: Fold) -> None:
    if fold.subscriptions.is_valid:
        # The record of a commit follows its messages in the same log, so it cannot be ahead of them.
        return
    for cursor in await log.cursors():
        vcid = vcid_of(cursor.name)
        if vcid is None:
            continue
        if vcid in fold.deleted:
            await cursor.delete()
            continue
        found = decode_cursor(
            cursor.data, position=cursor.position, where=f"cursor {cursor.name!r}"
        )
        wanted = subscription_within(found, fold)
        if wanted != found or wanted.done.term != found.done.term:
            await cursor.commit(max(wanted.low, await log.earliest()), data=encode_cursor(wanted))
