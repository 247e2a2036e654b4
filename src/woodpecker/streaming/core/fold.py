"""The fold: the state of a pchannel, computed from the batches in its log.

The leader applies each batch as it sequences it, before the batch is durable. An answer that
depends on such a batch is held back until the batch is durable [C6].

The state is a function of the log alone [C10], so a checkpoint plus the rest of the log gives the
same fold as the whole log. No table may depend on a setting or a clock. That is why the limits of
the tables are written into term records.

The tables are in ``core/tables/``, and ``codec/checkpoint.py`` turns a fold into bytes and back.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import field, fields
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.agenda import Changes
from woodpecker.streaming.core.archive.kept import left, written
from woodpecker.streaming.core.archive.records import ChangeArchives, Extension, SetPolicy
from woodpecker.streaming.core.batch_meta import (
    NO_OFFSET,
    BatchMeta,
    Body,
    Data,
    StreamColumn,
    TableLimits,
)
from woodpecker.streaming.core.features import (
    ARCHIVE,
    CONDITIONS,
    COPIES_BY_PARTITION,
    COUNTING,
    DELAYED_JOBS,
    EXPIRY,
    REVERTS,
    SESSION_SWEEPS,
    SUBSCRIPTIONS_IN_LOG,
)
from woodpecker.streaming.core.groups.members import MemberRecord
from woodpecker.streaming.core.groups.records import with_copies
from woodpecker.streaming.core.groups.share import DeleteShareGroup, ShareRecord
from woodpecker.streaming.core.offsets import (
    Offsets,
    counted,
    delivered,
    follows,
    newest_of,
)
from woodpecker.streaming.core.queues.records import DeleteQueue, QueueRecord
from woodpecker.streaming.core.splits.records import Cede, SharedBytes
from woodpecker.streaming.core.splits.slots import Cession, child_for
from woodpecker.streaming.core.steps import Steps, at_once
from woodpecker.streaming.core.subscriptions.records import DeleteSubscription, SubscriptionRecord
from woodpecker.streaming.core.tables.archive import (
    ArchiveTable,
    ObjectTable,
    PolicyTable,
    UncopiedTable,
)
from woodpecker.streaming.core.tables.base import Table
from woodpecker.streaming.core.tables.broadcasts import BroadcastTable
from woodpecker.streaming.core.tables.channels import (
    ChannelTable,
    GrowthTable,
    OffsetTable,
    SizeTable,
    StartTable,
    Vchannel,
    WriteEndTable,
)
from woodpecker.streaming.core.tables.finishes import Finish, FinishTable
from woodpecker.streaming.core.tables.groups import ConsumerGroupTable, GroupTable, ShareGroupTable
from woodpecker.streaming.core.tables.holds import ChangeHold, HoldTable, ReleaseTable
from woodpecker.streaming.core.tables.idleness import (
    Elapsed,
    LastWriteTable,
    TimeMarks,
    marks_after,
)
from woodpecker.streaming.core.tables.kafka_producers import KafkaProducerTable
from woodpecker.streaming.core.tables.key_guards import GuardKeys, KeyGuardTable
from woodpecker.streaming.core.tables.mirrors import (
    LastCopy,
    MirroredGroupTable,
    MirrorTable,
    PromotedCopyTable,
    PromotionTable,
)
from woodpecker.streaming.core.tables.owners import GroupOwnerTable, OwnerTable, SetOwner
from woodpecker.streaming.core.tables.participants import (
    AbortedTxnTable,
    ClosedTxn,
    ClosedTxnTable,
    OpenTxnTable,
    PendingOffsetTable,
)
from woodpecker.streaming.core.tables.producers import ProducerTable, Result, Session, TxnOutcome
from woodpecker.streaming.core.tables.queues import QueueTable
from woodpecker.streaming.core.tables.subscriptions import SubscriptionTable
from woodpecker.streaming.core.tables.transactional_ids import TransactionalIdTable
from woodpecker.streaming.core.tables.transactions import TransactionTable, Txn
from woodpecker.streaming.core.txn import records as txn_records
from woodpecker.streaming.core.values import GrowthCut

__all__ = ["Fold", "Mismatch", "Result", "Session", "Txn", "TxnOutcome", "Vchannel"]

# A row of these tables can serve several channels, so both sides of a split may keep it.
SHARED_TABLES = ("sessions", "archive_objects")

_GroupRecord = kinds.Commit | kinds.Rebalance | kinds.Forget
_Removal = kinds.Delete | kinds.Trim | kinds.Cut
_ConsumerRecord = QueueRecord | SubscriptionRecord | ShareRecord | ChangeHold | SetOwner


class Mismatch(Corrupt):
    """A batch cannot follow the ones before it. The fold is unchanged."""


def _mismatch_at(meta: BatchMeta, problem: str) -> Mismatch:
    return Mismatch(f"stream batch at seq {meta.seq}: {problem}", where=f"seq {meta.seq}")


@dataclass(slots=True, kw_only=True, eq=False)
class Fold:
    """Checks each batch of a log and passes it to the tables that it changes.

    Attributes:
        next_seq: all batches below this seq have been applied.
        limit: the tick limit of the newest batch.
        counted_from: the seq of the term record with which the counting of Kafka offsets began,
            or -1 if they are not counted yet.
        writes_from: the seq of the term record from which ``write_ends`` is kept, or -1.
        parent: the pchannel from which this log was split off, or "".
        ceded: what this log has given to its children, oldest first.
        changes: tells periodic jobs what has changed. It is neither stored nor copied.
        time_marks: for how long the log had been served at some of its ticks [C1810].
    """

    changes: Changes = field(default_factory=Changes, repr=False)
    next_seq: int = 0
    last_tick: int = -1
    limit: int = 0
    term: int = 0
    incarnation: str = ""
    features: int = 0
    is_closed: bool = False
    limits: TableLimits = field(default_factory=TableLimits)
    counted_from: int = -1
    writes_from: int = -1
    parent: str = ""
    ceded: tuple[Cession, ...] = ()
    time_marks: TimeMarks = ()
    vchannels: ChannelTable = field(default_factory=ChannelTable)
    sessions: ProducerTable = field(default_factory=ProducerTable)
    open: TransactionTable = field(default_factory=TransactionTable)
    broadcasts: BroadcastTable = field(default_factory=BroadcastTable)
    offsets: OffsetTable = field(default_factory=OffsetTable)
    kafka_sessions: KafkaProducerTable = field(default_factory=KafkaProducerTable)
    groups: GroupTable = field(default_factory=GroupTable)
    kept: SizeTable = field(default_factory=SizeTable)
    policies: PolicyTable = field(default_factory=PolicyTable)
    archives: ArchiveTable = field(default_factory=ArchiveTable)
    archive_objects: ObjectTable = field(default_factory=ObjectTable)
    uncopied: UncopiedTable = field(default_factory=UncopiedTable)
    transactional_ids: TransactionalIdTable = field(default_factory=TransactionalIdTable)
    open_txns: OpenTxnTable = field(default_factory=OpenTxnTable)
    closed_txns: ClosedTxnTable = field(default_factory=ClosedTxnTable)
    aborted_txns: AbortedTxnTable = field(default_factory=AbortedTxnTable)
    pending_offsets: PendingOffsetTable = field(default_factory=PendingOffsetTable)
    consumer_groups: ConsumerGroupTable = field(default_factory=ConsumerGroupTable)
    queues: QueueTable = field(default_factory=QueueTable)
    share_groups: ShareGroupTable = field(default_factory=ShareGroupTable)
    starts: StartTable = field(default_factory=StartTable)
    subscriptions: SubscriptionTable = field(default_factory=SubscriptionTable)
    mirrors: MirrorTable = field(default_factory=MirrorTable)
    promotions: PromotionTable = field(default_factory=PromotionTable)
    mirrored_groups: MirroredGroupTable = field(default_factory=MirroredGroupTable)
    promoted_copies: PromotedCopyTable = field(default_factory=PromotedCopyTable)
    growths: GrowthTable = field(default_factory=GrowthTable)
    holds: HoldTable = field(default_factory=HoldTable)
    releases: ReleaseTable = field(default_factory=ReleaseTable)
    write_ends: WriteEndTable = field(default_factory=WriteEndTable)
    owners: OwnerTable = field(default_factory=OwnerTable)
    group_owners: GroupOwnerTable = field(default_factory=GroupOwnerTable)
    key_guards: KeyGuardTable = field(default_factory=KeyGuardTable)
    finished: FinishTable = field(default_factory=FinishTable)
    last_writes: LastWriteTable = field(default_factory=LastWriteTable)

    @property
    def low(self) -> int:
        """The first seq of the oldest open transaction, or the next seq if none is open."""
        return next(iter(self.open)) if self.open else self.next_seq

    @property
    def deleted(self) -> set[int]:
        """The vcids of deleted channels. The lowest may be missing [C11]."""
        return self.vchannels.deleted

    @property
    def written(self) -> Iterable[int]:
        """The channels that may have got messages since ``changes`` last reported them."""
        return self.uncopied if self.features >= ARCHIVE else self.vchannels

    def passed(self, vcid: int) -> int:
        """Return the seq below which the log's batches of a channel are archived or dropped [C77]."""
        channel = self.vchannels.get(vcid)
        if channel is None:
            return self.next_seq
        return max(channel.trim_before, self.archives.of(vcid).end_seq)

    def last_message_ms(self, vcid: int) -> int:
        """Return when a channel got its last message, even a removed one, or 0 if it never got any.

        For a message from below feature level 12, only its create time is known.
        """
        if (tick := self.last_writes.get(vcid)) is not None:
            return tick // 1000
        known = self.offsets.get(vcid)
        return 0 if known is None else max(0, min(known.newest_ms, self.last_tick // 1000))

    def child_for(self, vcid: int) -> str | None:
        """Return the child to which this log has ceded a channel, or None if it has not."""
        return child_for(self.ceded, vcid)

    def apply(self, meta: BatchMeta) -> None:
        """Check and apply the next batch of the log, for its leader and for a replay alike [C334].

        Raises: Mismatch.
        """
        if problem := self._mismatch(meta):
            raise _mismatch_at(meta, problem)
        column = meta.column
        body = column.body
        if isinstance(body, kinds.Records) and column.offset >= 0:
            self._count(column, body.count, body.newest_ms, meta.tick)
            if self.writes_from >= 0:
                self.write_ends[column.vcid] = meta.seq, body.count
            if body.producer >= 0:
                self.kafka_sessions.add_batch(meta, body, self.limits, self.open_txns)
            if type(body) is not kinds.Records:
                self._apply_special_records(meta, body, column.vcid)
            self._advance(meta, body.size_bytes)
            return
        if column.offset >= 0:
            self._count(column, count := delivered(body, meta.count), newest_of(meta), meta.tick)
            if self.writes_from >= 0:
                if type(body) is Data and body.txn < 0:
                    self.write_ends[column.vcid] = meta.seq + count - 1, 1
                else:
                    self._note_write(meta, body, count)
        if type(body) is Data:
            self._apply_data(meta, body)
        else:
            self._apply_other(meta, body, column.vcid)
        self._advance(meta, meta.size_bytes)

    def check_kafka_session(self, meta: BatchMeta, records: kinds.Records) -> None:
        """Raise Mismatch unless a new batch is the next one of its idempotent producer.

        A replay leaves this out, so that a log opens whichever release has admitted its batches.
        """
        if not follows(self.kafka_sessions.of(meta.column.vcid, records.producer), records):
            raise _mismatch_at(
                meta,
                f"sequence {records.sequence} under epoch {records.epoch} does not continue the "
                f"session of Kafka producer {records.producer}",
            )

    def _apply_special_records(self, meta: BatchMeta, body: kinds.Records, vcid: int) -> None:
        if isinstance(body, kinds.TxnRecords):
            self.open_txns.add_write(vcid, meta, body)
        elif isinstance(body, kinds.MirroredRecords):
            self._apply_mirror(meta, body, vcid)

    def _apply_data(self, meta: BatchMeta, body: Data) -> None:
        self.sessions.touch(meta, body, self.limits)
        if body.txn >= 0:
            self.changes.note(meta.column.vcid)
            self.sessions.add_result(meta, body, self.open.add_batch(meta, body, self.sessions))
        else:
            self.sessions.add_result(meta, body, None)

    def _note_write(self, meta: BatchMeta, body: Body, count: int) -> None:
        if not isinstance(body, txn_records.Marker) or body.is_commit:
            is_txn = isinstance(body, Data) and body.txn >= 0
            self.write_ends[meta.column.vcid] = meta.end - 1, count if is_txn else 1

    def _count(self, column: StreamColumn, count: int, newest_ms: int, tick: int) -> None:
        vcid = column.vcid
        if self.features >= EXPIRY:
            self.last_writes[vcid] = tick
        self.offsets[vcid] = counted(self.offsets[vcid], count, newest_ms)
        if vcid not in self.uncopied and self.features >= ARCHIVE:
            self.uncopied[vcid] = column.low

    def _advance(self, meta: BatchMeta, size_bytes: int) -> None:
        """Move past a batch, and add its messages' bytes to those that its channel keeps."""
        end, vcid = meta.end, meta.column.vcid
        if size_bytes and vcid in self.offsets:
            marks, age_s = self.kept.get(vcid, ()), self.vchannels[vcid].retention_age_s
            if age_s is not None and vcid not in self.mirrors:
                marks = left(marks, 0, meta.tick - age_s * 1_000_000)
            self.kept[vcid] = written(marks, meta.seq, end, meta.tick, size_bytes)
        self.next_seq, self.last_tick = end, meta.last_tick
        self.limit = meta.column.limit

    def _apply_other(self, meta: BatchMeta, body: Body, vcid: int) -> None:
        if isinstance(body, _ConsumerRecord):
            self._apply_consumer(meta, body)
        elif isinstance(body, _GroupRecord):
            self._apply_group(body, meta.tick)
        elif isinstance(body, MemberRecord):
            self._note_use(body.group)
            self.consumer_groups.apply(body, self.groups, meta.tick)
        elif isinstance(body, txn_records.TxnRecord):
            self._apply_txn(meta, body, vcid)
        elif isinstance(body, kinds.JudgedData):
            self._apply_data(meta, body)
            self.sessions.add_conflicts(body)
        elif isinstance(body, GuardKeys) and vcid in self.vchannels:
            self.key_guards.apply(vcid, body, meta.seq)
        elif isinstance(body, Finish) and vcid in self.vchannels:
            self.finished[vcid] = meta.seq
        elif isinstance(body, Elapsed):
            self.time_marks = marks_after(self.time_marks, body, meta.tick, self.term)
        else:
            self._apply_control(meta, body, vcid)
            self.changes.note_record(vcid, meta.end if isinstance(body, _Removal) else 0)

    def _apply_control(self, meta: BatchMeta, body: Body, vcid: int) -> None:
        match body:
            case kinds.Term():
                self._begin_term(meta, body)
            case kinds.Close():
                self.is_closed = True
            case kinds.Create():
                self._create_channel(meta, body, vcid)
            case kinds.Gap() | kinds.MirrorComplete() | kinds.Promote():
                self._apply_mirror(meta, body, vcid)
            case kinds.Revert():
                self._revert(vcid)
            case kinds.Grow() if vcid in self.offsets:
                self.growths.add(vcid, GrowthCut(body.count, meta.seq, self.offsets[vcid].next))
                self.key_guards.grow(vcid, body.count, meta.seq)
            case kinds.Delete():
                self.drop_channel(vcid, meta.tick)
            case kinds.Grant():
                self.open.abort_of_producer(body.producer, self.sessions)
                self.sessions.grant(meta, body.producer, self.limits)
            case kinds.AbortTxn():
                self.open.decide(body.txn, self.sessions, reason=body.reason)
            case kinds.Limit() if self.features >= SESSION_SWEEPS:
                self.kafka_sessions.sweep(meta.tick, self.limits, self.open_txns)
            case kinds.Broadcast():
                self.broadcasts.add(meta, body)
            case _:
                self._apply_retention(meta, body, vcid)

    def _create_channel(self, meta: BatchMeta, body: kinds.Create, vcid: int) -> None:
        if self.vchannels.create(meta, body) and self.counted_from >= 0:
            self.offsets[vcid] = Offsets()
            if isinstance(body, kinds.CreateMirror):
                self.mirrors[vcid] = LastCopy()

    def _apply_mirror(
        self,
        meta: BatchMeta,
        body: kinds.MirroredRecords | kinds.Gap | kinds.MirrorComplete | kinds.Promote,
        vcid: int,
    ) -> None:
        if vcid not in self.mirrors:
            return
        if isinstance(body, kinds.Promote):
            last = self.mirrors.pop(vcid)
            # The source may have got messages that were never copied [C1810].
            self.time_marks = ()
            self.promotions[vcid] = self.offsets[vcid].next
            if self.features >= REVERTS:
                self.promoted_copies[vcid] = last
        else:
            self.mirrors.apply(vcid, body, meta.tick)

    def _revert(self, vcid: int) -> None:
        if vcid in self.offsets and vcid not in self.mirrors:
            self.promotions.pop(vcid, None)
            # Nobody checks the keys of what is copied.
            self.key_guards.pop(vcid, None)
            self.mirrors[vcid] = self.promoted_copies.pop(vcid, LastCopy())

    def _apply_group(self, body: _GroupRecord, tick: int) -> None:
        name = body.group
        if not isinstance(body, (kinds.MirroredCommit, kinds.Forget)):
            self._note_use(name)
        has_moved = name in self.groups and not self.mirrored_groups.is_copy(name, self.groups)
        self.groups.apply(body, tick)
        self.consumer_groups.follow(body, self.groups)
        if name not in self.groups and name not in self.share_groups:
            self.group_owners.set(name, "")
        if has_moved and isinstance(body, kinds.MirroredCommit):
            self.groups[name] = with_copies(self.groups[name], body.offsets)
        else:
            self.mirrored_groups.follow(body, self.groups, tick)
        if name in self.pending_offsets:
            self.pending_offsets.overrule(body)

    def _note_use(self, group: str) -> None:
        if self.features >= COPIES_BY_PARTITION:
            self.mirrored_groups.hand_over(group, self.groups)

    def _apply_consumer(self, meta: BatchMeta, body: _ConsumerRecord) -> None:
        if isinstance(body, QueueRecord):
            packs = self.features >= DELAYED_JOBS
            self.queues.apply(body, meta.tick, self.vchannels, packs=packs)
        elif isinstance(body, SubscriptionRecord):
            self.subscriptions.apply(body, meta.end, self.vchannels)
        elif isinstance(body, ChangeHold):
            self.holds.apply(body, meta.seq, self.releases, self.vchannels)
        elif isinstance(body, SetOwner):
            self._set_owner(body)
        else:
            self.share_groups.apply(body)
        if isinstance(body, (DeleteQueue, DeleteSubscription)):
            self.owners.set((body.channel, body.name), "")
        elif isinstance(body, DeleteShareGroup):
            self.group_owners.set(body.group, "")

    def _set_owner(self, body: SetOwner) -> None:
        key = body.channel, body.name
        if not body.channel:
            self.group_owners.set(body.name, body.owner)
        elif key in self.subscriptions or key in self.queues:
            self.owners.set(key, body.owner)

    def _apply_txn(self, meta: BatchMeta, body: txn_records.TxnRecord, vcid: int) -> None:
        match body:
            case txn_records.Marker():
                txn = self.open_txns.close(vcid, body.producer)
                closed = ClosedTxn(body.number, meta.tick)
                self.closed_txns.add((vcid, body.producer), closed, self.limits)
                if txn is not None and not body.is_commit:
                    self.aborted_txns.add(vcid, txn, meta)
                if vcid in self.finished:
                    self.finished[vcid] = meta.seq
            case txn_records.TxnOffsets():
                self.open_txns.add_write(body.group, meta, body)
                self.pending_offsets.add(body)
            case txn_records.GroupMarker(group=group):
                self.open_txns.close(group, body.producer)
                closed = ClosedTxn(body.number, meta.tick)
                self.closed_txns.add((group, body.producer), closed, self.limits)
                taken = self.pending_offsets.close(group, body.producer, is_commit=body.is_commit)
                if taken:
                    commit = kinds.Commit(group=group, offsets=tuple(taken.items()))
                    self._note_use(group)
                    self.groups.apply(commit, meta.tick)
            case _:
                self.transactional_ids.apply(body, meta.seq, meta.tick)

    def _apply_retention(self, meta: BatchMeta, body: Body, vcid: int) -> None:
        match body:
            case kinds.Trim():
                self._raise_start(vcid, kinds.Cut(before=body.before, offset=0), meta.tick)
            case kinds.Cut():
                self._raise_start(vcid, body, meta.tick)
            case kinds.Keep():
                self.vchannels.set_retention(vcid, body.retention_age_s)
            case SetPolicy() if vcid in self.vchannels:
                self.policies.set(vcid, body.policy)
            case ChangeArchives():
                self._change_archives(body, meta.tick)
            case SharedBytes():
                self.archive_objects.lower_others(body.others, meta.tick)
            case Cede():
                self.cede(body.cession)

    def _begin_term(self, meta: BatchMeta, term: kinds.Term) -> None:
        self.term, self.incarnation, self.is_closed = meta.column.term, term.incarnation, False
        begins_archive = self.features < ARCHIVE <= term.features
        self.features, self.limits = max(self.features, term.features), term.limits
        if self.counted_from < 0 and self.features >= COUNTING:
            self.counted_from = meta.seq
            self.offsets.update(self.first_counted(meta.tick))
        if self.writes_from < 0 and self.features >= CONDITIONS:
            self.writes_from = meta.seq
        if meta.seq == 0 and self.features >= SUBSCRIPTIONS_IN_LOG:
            # A new log has no cursors to migrate.
            self.subscriptions.subscriptions_from = 0
        if begins_archive:
            for vcid, channel in self.vchannels.items():
                if self.offsets[vcid].next:
                    self.uncopied[vcid] = channel.seq

    def drop_channel(self, vcid: int, tick: int) -> None:
        """Remove a channel from all tables, as its ``Delete`` record does."""
        self.open.abort_in_channel(vcid, self.sessions)
        self.vchannels.delete(vcid, self.features)
        self.kept.pop(vcid, None)
        self.starts.pop(vcid, None)
        self.growths.pop(vcid, None)
        self.write_ends.pop(vcid, None)
        self.finished.pop(vcid, None)
        self.last_writes.pop(vcid, None)
        self.key_guards.pop(vcid, None)
        self.mirrors.pop(vcid, None)
        self.promotions.pop(vcid, None)
        self.promoted_copies.pop(vcid, None)
        self.open_txns.pop(vcid, None)
        self.aborted_txns.forget(vcid, self.next_seq)
        self.policies.remove(vcid)
        self.queues.drop_channel(vcid)
        self.subscriptions.drop_channel(vcid)
        self.holds.drop_channel(vcid)
        self.owners.drop_channel(vcid)
        self.releases.pop(vcid, None)
        self.uncopied.pop(vcid, None)
        self.archive_objects.drop_slices(self.archives.remove(vcid).slices, tick)
        if self.offsets.pop(vcid, None) is not None:
            self.kafka_sessions.drop_channel(vcid)

    def cede(self, cession: Cession) -> None:
        """Remove the channels that a child has taken over, as the ``Cede`` record does."""
        at_once(self.ceding(cession))

    def ceding(self, cession: Cession) -> Steps[None]:
        """Do the work of ``cede`` in steps. Nobody may use the fold meanwhile."""
        if cession not in self.ceded:
            self.ceded = (*self.ceded, cession)
            yield from self.retaining(lambda vcid: not cession.covers(vcid))

    def retaining(self, keeps: Callable[[int], bool]) -> Steps[None]:
        """Reduce the tables to one side of a split. The side that keeps vcid 0 keeps the groups.

        Unlike ``drop_channel``, this aborts no transaction and counts no slice as dead.
        """
        self.changes.note(*self.vchannels)
        # This table can be large. Afterwards its ``retain`` finds nothing left to do.
        yield from self.kafka_sessions.retaining(keeps)
        for name in _TABLES:
            if name not in SHARED_TABLES:
                getattr(self, name).retain(keeps)
        self.sessions.retain_sessions(keeps, self.open)
        yield from self.archive_objects.retaining_slices(self.archives.values())

    def _raise_start(self, vcid: int, cut: kinds.Cut, tick: int) -> None:
        if (known := self.offsets.get(vcid)) is not None:
            self.starts.apply(vcid, cut, self.vchannels[vcid].trim_before, known.start)
            is_empty = isinstance(cut, kinds.ExactCut) and cut.offset == known.next
            if is_empty and not self.archives.follow_log:
                # The channel is empty, so its log can be trimmed without moving its start [C57].
                self.uncopied.pop(vcid, None)
        if self.vchannels.trim(vcid, cut.before):
            self.kept.trim(vcid, cut.before)
        self.offsets.cut(vcid, cut.offset)
        self._drop_below_start(vcid, tick)

    def _drop_below_start(self, vcid: int, tick: int) -> None:
        self.aborted_txns.forget(vcid, self.passed(vcid))
        if vcid in self.archives:
            seq, offset = self.vchannels[vcid].trim_before, self.offsets[vcid].start
            if dropped := self.archives.drop_below(vcid, seq, offset):
                self.archive_objects.drop_slices(dropped, tick)
                # A Trim names no offset, and the first offset must follow it all the same.
                self.offsets.cut(vcid, dropped[-1].end_offset)

    def _change_archives(self, record: ChangeArchives, tick: int) -> None:
        """Apply changes that the rules of ``core/archive/rules.py`` have admitted."""
        new = {obj.token: obj for obj in record.objects}
        self.changes.note(*[extension.vcid for extension in record.extensions])
        self.changes.note(*[replacement.vcid for replacement in record.replacements])
        for extension in record.extensions:
            self.archive_objects.add_slices(extension.slices, new, tick)
            self._extend_archive(extension, tick)
        for replacement in record.replacements:
            old = self.archives.replace(replacement)
            self.archive_objects.replace_slices(old, replacement.slices, new, tick)
            self._drop_below_start(replacement.vcid, tick)
            if self.policies.of(replacement.vcid).compact:
                self.changes.removal_end = self.next_seq + 1

    def _extend_archive(self, extension: Extension, tick: int) -> None:
        vcid = extension.vcid
        self.archives.extend(extension)
        self.kept.trim(vcid, extension.end_seq)
        if extension.end_offset < self.offsets[vcid].next:
            self.uncopied[vcid] = max(extension.low, self.uncopied.get(vcid, 0))
        else:
            self.uncopied.pop(vcid, None)
        # The start may have risen while the round was copying.
        self._drop_below_start(vcid, tick)

    def _mismatch(self, meta: BatchMeta) -> str | None:  # noqa: PLR0911
        """Say why the batch cannot be the next one of this log, or return None if it can."""
        column, body = meta.column, meta.column.body
        if meta.seq != self.next_seq or meta.count < 1:
            return f"{meta.count} entries where seq {self.next_seq} must follow"
        if meta.tick <= self.last_tick:
            return f"tick {meta.tick} after tick {self.last_tick}"
        if column.limit <= meta.last_tick:
            return f"tick limit {column.limit} at tick {meta.last_tick}"
        if column.limit < self.limit and not isinstance(body, kinds.Close):
            return f"the tick limit falls from {self.limit} to {column.limit}"
        if isinstance(body, kinds.Term):
            if column.term < self.term:
                return f"term {column.term} after term {self.term}"
        elif column.term != self.term or self.is_closed:
            return f"a batch of term {column.term} in {'closed ' * self.is_closed}term {self.term}"
        if isinstance(body, Data) and (problem := self.sessions.mismatch(body)):
            return problem
        if column.offset != self.first_offset(body, column.vcid, meta.count):
            known = self.offsets.get(column.vcid)
            return f"its first offset is {column.offset}, counted is {known}"
        return None

    def first_offset(self, body: Body, vcid: int, entries: int) -> int:
        """Return the Kafka offset that a batch gets if it is the next one [C34].

        It is ``NO_OFFSET`` if the batch delivers no message or offsets are not counted yet.
        """
        # No channel has a row until counting begins.
        if vcid not in self.offsets or not delivered(body, entries):
            return NO_OFFSET
        # A commit delivers nothing if its transaction has already been decided [C12].
        if type(body) is Data and body.txn >= 0 and not (body.begin or body.txn in self.open):
            return NO_OFFSET
        return self.offsets[vcid].next

    def first_counted(self, tick: int) -> dict[int, Offsets]:
        """Return the offsets that older channels were given when counting began at ``tick``.

        Such a channel continues at the number of seqs since its creation, which is never less than
        the number of its messages.
        """
        newest_ms = (tick - 1) // 1000
        return {
            vcid: Offsets(next=self.counted_from - channel.seq, newest_ms=newest_ms)
            for vcid, channel in self.vchannels.items()
            if channel.seq < self.counted_from
        }

    def copy(self) -> Fold:
        """Return a fold that later batches can change without affecting this one."""
        values = {name: getattr(self, name) for name in _VALUES}
        return type(self)(**values, **{name: getattr(self, name).copy() for name in _TABLES})

    def checkpoint(self) -> dict[str, Any]:
        """Return all fields of a checkpoint by name. The tables in it are not copies."""
        stored = {name: getattr(self, name) for name in _VALUES}
        for name in _TABLES:
            stored |= getattr(self, name).checkpoint(name)
        return stored

    def restore(self, stored: Mapping[str, Any]) -> None:
        """Take everything but the rows of the tables from the fields of a checkpoint."""
        for name in _VALUES:
            setattr(self, name, stored[name])
        for name in _TABLES:
            getattr(self, name).restore(stored)

    def __eq__(self, other: object) -> bool:
        """Compare all state, including the order of the rows, which decides who is evicted."""
        if not isinstance(other, Fold):
            return NotImplemented
        return self.checkpoint() == other.checkpoint() and all(
            list(getattr(self, name)) == list(getattr(other, name)) for name in _TABLES
        )

    __hash__ = None  # type: ignore[assignment]


_TABLES = tuple(spec.name for spec in fields(Fold) if isinstance(getattr(Fold(), spec.name), Table))
_VALUES = tuple(spec.name for spec in fields(Fold) if spec.name not in (*_TABLES, "changes"))
