"""The fold: every table of a pchannel as a pure function of the batches in its log.

The owner folds its own batches as it sequences them, before they are durable: what rests on those is
answered when they are. ``codec/checkpoint.py`` turns a fold into bytes and back.

- [C10] fold(checkpoint, rest) = fold(all). Nothing that shapes a table comes from settings or clocks: limits of the tables
  stand in term records.
- [C11] Numbers of deleted channels are remembered for ever, and nothing is written into them. (A late order to create the
  channel would make it anew, for its old producers only.)
- [C12] A transaction is committed or aborted by whichever record comes first in the log; later ones are ignored.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields, replace

from msgspec import structs

from woodpecker.errors import Corrupt
from woodpecker.streaming.core import offsets, tables
from woodpecker.streaming.core.batch_meta import (
    NO_OFFSET,
    AbortTxn,
    BatchMeta,
    Body,
    Broadcast,
    Close,
    Commit,
    Create,
    Cut,
    Data,
    Delete,
    Forget,
    Grant,
    Keep,
    Rebalance,
    Records,
    TableLimits,
    Term,
    Trim,
)
from woodpecker.streaming.core.groups import Group, committed, forgotten, rebalanced
from woodpecker.streaming.core.kept import Marks, left, written
from woodpecker.streaming.core.offsets import COUNTING, KafkaSession, Offsets
from woodpecker.streaming.core.tables import (
    Place,
    Result,
    Session,
    Txn,
    Vchannel,
    Verdict,
)
from woodpecker.streaming.core.values import Position

__all__ = ["Fold", "Place", "Result", "Session", "Txn", "Vchannel", "Verdict"]

BY_PRODUCER = "aborted"  # reasons, as errors.Aborted has them
REPLACED = "fenced"
DELETED = "deleted"


@dataclass(slots=True, kw_only=True, eq=False)
class Fold:
    """Tables after all batches below ``next_seq``. Values are immutable; only ``apply`` changes a fold.

    Attributes:
        vchannels: by vcid. deleted: vcids that never come back.
        sessions: by producer id, longest idle first.
        forgotten_tick: newest tick of any session that was forgotten. An anonymous id granted at or below it
            may have been one of those [C8].
        open: open transactions by id, lowest first.
        broadcasts: by (id, vcid): those at or above ``broadcast_floor``.
        ignored: verdicts that came after another one (should stay 0).
        counted_from: seq of the first term record of a level that counts offsets; -1: nobody counts yet.
        offsets: by vcid, once they are counted.
        kafka_sessions: by (vcid, producer id), longest idle first.
        groups: consumer groups that are at home here.
        kept: by vcid, what was written since offsets are counted and may still be there (``core/kept.py``).
    """

    next_seq: int = 0
    last_tick: int = -1
    limit: int = 0
    term: int = 0
    incarnation: str = ""
    features: int = 0
    is_closed: bool = False
    limits: TableLimits = field(default_factory=TableLimits)
    vchannels: dict[int, Vchannel] = field(default_factory=dict)
    deleted: set[int] = field(default_factory=set)
    sessions: dict[str, Session] = field(default_factory=dict)
    forgotten_tick: int = -1
    open: dict[int, Txn] = field(default_factory=dict)
    broadcasts: dict[tuple[int, int], Place] = field(default_factory=dict)
    broadcast_floor: int = 0
    ignored: int = 0
    counted_from: int = -1
    offsets: dict[int, Offsets] = field(default_factory=dict)
    kafka_sessions: dict[tuple[int, int], KafkaSession] = field(default_factory=dict)
    groups: dict[str, Group] = field(default_factory=dict)
    kept: dict[int, Marks] = field(default_factory=dict)

    @property
    def low(self) -> int:
        """First seq of the oldest open transaction, else the next seq."""
        return next(iter(self.open), self.next_seq)

    def copy(self) -> Fold:
        """A fold of its own; values are shared."""
        return replace(
            self,
            vchannels=dict(self.vchannels),
            deleted=set(self.deleted),
            sessions=dict(self.sessions),
            open=dict(self.open),
            broadcasts=dict(self.broadcasts),
            offsets=dict(self.offsets),
            kafka_sessions=dict(self.kafka_sessions),
            groups=dict(self.groups),
            kept=dict(self.kept),
        )

    def __eq__(self, other: object) -> bool:
        """Everything is the same, also who was idle longest."""
        if not isinstance(other, Fold):
            return NotImplemented
        return (
            list(self.sessions) == list(other.sessions)
            and list(self.kafka_sessions) == list(other.kafka_sessions)
            and all(getattr(self, one.name) == getattr(other, one.name) for one in fields(self))
        )

    __hash__ = None  # type: ignore[assignment]  # it changes

    # ------------------------------------------------------------------------------- applying

    def apply(self, meta: BatchMeta) -> None:
        """Take the next batch in.

        Raises: Corrupt: it cannot follow: another seq, a tick, term or limit that falls, a batch of a foreign or
        closed term, a sequence or epoch that is not its session's. The fold is unchanged.
        """
        self._check(meta)
        column = meta.column
        if column.offset >= 0:
            count = offsets.delivered(column.body, meta.count)
            self.offsets[column.vcid] = offsets.counted(self.offsets[column.vcid], meta, count)
        match column.body:
            case Data() as data:
                self._data(meta, data)
            case Term() as term:
                self._begin_term(meta, term)
            case Close():
                self.is_closed = True
            case Create() as create:
                self._create(meta, create)
            case Delete():
                self._delete(column.vcid)
            case Trim(before=before):
                self._trim(column.vcid, before)
            case Grant(producer=producer):
                self._grant(meta, producer)
            case AbortTxn(txn=txn, reason=reason):
                self._decide(txn, reason=reason)
            case Broadcast() as broadcast:
                self._broadcast(meta, broadcast)
            case body:
                self._apply_kafka(meta, body)
        if self.counted_from >= 0 and meta.size_bytes:
            self._weigh(meta)
        self.next_seq, self.last_tick, self.limit = meta.end, meta.last_tick, column.limit

    def _check(self, meta: BatchMeta) -> None:
        column, body = meta.column, meta.column.body
        if meta.seq != self.next_seq or meta.count < 1:
            raise self._corrupt(meta, f"{meta.count} entries where seq {self.next_seq} must follow")
        if meta.tick <= self.last_tick:
            raise self._corrupt(meta, f"tick {meta.tick} after tick {self.last_tick}")
        if column.limit <= meta.last_tick:
            raise self._corrupt(meta, f"tick limit {column.limit} at tick {meta.last_tick}")
        if column.limit < self.limit and not isinstance(body, Close):
            raise self._corrupt(meta, f"the tick limit falls from {self.limit} to {column.limit}")
        if isinstance(body, Term):
            if column.term < self.term:
                raise self._corrupt(meta, f"term {column.term} after term {self.term}")
        elif column.term != self.term or self.is_closed:
            raise self._corrupt(
                meta,
                f"a batch of term {column.term} in {'closed ' * self.is_closed}term {self.term}",
            )
        if isinstance(body, Data):
            self._check_session(meta, body)
        if column.offset != self.first_offset(body, column.vcid, meta.count):
            known = self.offsets.get(column.vcid)
            raise self._corrupt(meta, f"its first offset is {column.offset}, counted is {known}")

    def _check_session(self, meta: BatchMeta, data: Data) -> None:
        known = self.sessions.get(data.producer)
        epoch = data.epoch if known is None else known.epoch
        expected = 0 if known is None else known.last_sequence + 1
        if (data.epoch, data.sequence) != (epoch, expected):
            raise self._corrupt(
                meta,
                f"sequence {data.sequence} under epoch {data.epoch} of producer {data.producer!r}; "
                f"its session is at {expected} under {epoch}",
            )

    def _corrupt(self, meta: BatchMeta, what: str) -> Corrupt:
        return Corrupt(f"stream batch at seq {meta.seq}: {what}", where=f"seq {meta.seq}")

    # ----------------------------------------------------------------------------------- offsets

    def first_offset(self, body: Body, vcid: int, entries: int) -> int:
        """Of what a batch with this body delivers if it is the next one; -1: nothing, or nobody counts."""
        if self.counted_from < 0 or not offsets.delivered(body, entries):
            return NO_OFFSET
        if isinstance(body, Data) and body.txn >= 0 and not (body.begin or body.txn in self.open):
            return NO_OFFSET  # decided before: the first verdict counts
        known = self.offsets.get(vcid)
        return NO_OFFSET if known is None else known.next

    def _begin_term(self, meta: BatchMeta, term: Term) -> None:
        self.term, self.incarnation, self.is_closed = meta.column.term, term.incarnation, False
        self.features, self.limits = max(self.features, term.features), term.limits
        self._begin_counting(meta)

    def _begin_counting(self, meta: BatchMeta) -> None:
        """Channels from before go on at the number of seqs since their creation."""
        if self.counted_from >= 0 or self.features < COUNTING:
            return
        self.counted_from = meta.seq
        self.offsets.update(self.first_counted(meta.tick))

    def first_counted(self, tick: int) -> dict[int, Offsets]:
        """What the channels from before had when counting began, at ``tick``; those that are still there."""
        newest_ms = (tick - 1) // 1000
        return {
            vcid: Offsets(next=self.counted_from - channel.seq, newest_ms=newest_ms)
            for vcid, channel in self.vchannels.items()
            if channel.seq < self.counted_from
        }

    def _apply_kafka(self, meta: BatchMeta, body: Body) -> None:
        match body:
            case Records():
                self._records(meta, body)
            case Cut(before=before, offset=offset):
                self._cut(meta.column.vcid, before, offset)
            case Keep(retention_age_s=age_s):
                self._keep(meta.column.vcid, age_s)
            case Commit() | Rebalance() | Forget():
                self._group(meta, body)

    def _weigh(self, meta: BatchMeta) -> None:
        vcid = meta.column.vcid
        channel, marks = self.vchannels.get(vcid), self.kept.get(vcid, ())
        if channel is None:
            return
        if marks and channel.retention_age_s is not None:
            marks = left(marks, 0, meta.tick - channel.retention_age_s * 1_000_000)
        self.kept[vcid] = written(marks, meta.seq, meta.end, meta.tick, meta.size_bytes)

    def _cut(self, vcid: int, before: int, offset: int) -> None:
        self._trim(vcid, before)
        known = self.offsets.get(vcid)
        if known is not None and offset > known.start:
            self.offsets[vcid] = structs.replace(known, start=offset)

    def _keep(self, vcid: int, age_s: int | None) -> None:
        known = self.vchannels.get(vcid)
        if known is not None:
            self.vchannels[vcid] = replace(known, retention_age_s=age_s)

    def _records(self, meta: BatchMeta, records: Records) -> None:
        if records.producer < 0:
            return
        key = meta.column.vcid, records.producer
        session = self.kafka_sessions.pop(key, None)
        if session is None:
            self._make_kafka_room(meta.tick)
        self.kafka_sessions[key] = offsets.went_on(session, meta, records)

    def has_room_for_kafka(self, tick: int) -> bool:
        """Whether a Kafka producer not yet known in its channel may be introduced by a batch at ``tick``."""
        if len(self.kafka_sessions) < self.limits.sessions:
            return True
        idlest = next(iter(self.kafka_sessions.values()))
        return idlest.last_tick < tick - self.limits.session_young_us

    def _make_kafka_room(self, tick: int) -> None:
        """As ``_make_room``; a forgotten one may begin anywhere again."""
        while self.kafka_sessions:
            key, idlest = next(iter(self.kafka_sessions.items()))
            age_us = tick - idlest.last_tick
            is_full = len(self.kafka_sessions) >= self.limits.sessions
            if age_us <= self.limits.session_forget_us and not (
                is_full and age_us > self.limits.session_young_us
            ):
                return
            del self.kafka_sessions[key]

    def _group(self, meta: BatchMeta, record: Commit | Rebalance | Forget) -> None:
        before = self.groups.get(record.group, Group())
        after: Group | None
        match record:
            case Commit(offsets=offsets_):
                after = committed(before, offsets_, meta.tick)
            case Rebalance(generation=generation, left=members_left):
                after = rebalanced(before, generation, meta.tick, members_left)
            case Forget(vcids=vcids):
                after = forgotten(before, vcids)
        if after is None:
            self.groups.pop(record.group, None)
        else:
            self.groups[record.group] = after

    # ------------------------------------------------------------------------ sessions and data

    def _data(self, meta: BatchMeta, data: Data) -> None:
        session = self.sessions.pop(data.producer, None)
        if session is None:
            self._make_room(meta.tick)
            session = Session(epoch=data.epoch, last_tick=meta.tick)
        self.sessions[data.producer] = structs.replace(
            session, last_sequence=data.sequence, last_tick=meta.last_tick
        )
        total = self._transact(meta, data)
        result = tables.result_of(meta, data, total)
        session = self.sessions[data.producer]
        self.sessions[data.producer] = structs.replace(
            session, results=(*session.results, result)[-tables.KEPT_RESULTS :]
        )

    def _transact(self, meta: BatchMeta, data: Data) -> int | None:
        """The batch's part in its transaction; after a commit: messages of the whole."""
        if data.txn < 0:
            return None
        if data.begin:
            self._begin(meta, data)
        txn = self.open.get(data.txn)
        if txn is None:
            self.ignored += 1
            return None
        entries = txn.entries + meta.messages
        self.open[data.txn] = replace(
            txn, entries=entries, size_bytes=txn.size_bytes + data.size_bytes
        )
        if data.commit:
            position = Position(meta.end - 1, 0, meta.last_tick, meta.column.low, meta.column.term)
            self._decide(data.txn, position=position)
            return entries
        if data.abort:
            self._decide(data.txn, reason=BY_PRODUCER)
        return None

    def _begin(self, meta: BatchMeta, data: Data) -> None:
        self.open[data.txn] = Txn(
            vcid=meta.column.vcid,
            producer=data.producer,
            epoch=data.epoch,
            number=data.number,
            keep_alive_ms=data.keep_alive_ms,
            tick=meta.tick,
        )
        session = self.sessions[data.producer]
        self.sessions[data.producer] = structs.replace(
            session, last_number=data.number, open=(*session.open, data.txn)
        )

    def _decide(self, txn_id: int, *, position: Position | None = None, reason: str = "") -> None:
        """The first verdict counts; later ones are ignored [C12]."""
        txn = self.open.pop(txn_id, None)
        if txn is None:
            self.ignored += 1
            return
        verdict = Verdict(
            epoch=txn.epoch,
            number=txn.number,
            position=position,
            count=0 if position is None else txn.entries,
            reason=reason,
        )
        session = self.sessions[txn.producer]
        self.sessions[txn.producer] = tables.with_verdict(session, txn_id, verdict)

    def _abort_all(self, reason: str, *, vcid: int = -1, producer: str | None = None) -> None:
        doomed = [
            txn_id
            for txn_id, txn in self.open.items()
            if txn.vcid == vcid or txn.producer == producer
        ]
        for txn_id in doomed:
            self._decide(txn_id, reason=reason)

    def _grant(self, meta: BatchMeta, producer: str) -> None:
        if producer not in self.sessions:
            self._make_room(meta.tick)
        self._abort_all(REPLACED, producer=producer)
        known = self.sessions.pop(producer, None)
        fresh = Session(epoch=meta.seq, last_tick=meta.tick, dropped=(meta.seq, -1))
        self.sessions[producer] = (
            fresh
            if known is None
            else structs.replace(known, epoch=meta.seq, last_tick=meta.tick, last_number=-1)
        )

    def has_room_for_session(self, tick: int) -> bool:
        """Whether a producer not yet known may be introduced by a batch at ``tick``."""
        return len(self.sessions) < self.limits.sessions or self._evictable(tick) is not None

    def _make_room(self, tick: int) -> None:
        """Before a session is added: forget the expired ones; if it is still full, the longest idle."""
        expired = tick - self.limits.session_forget_us
        for producer in list(tables.idle_since(self.sessions, expired)):
            self._forget(producer)
        idlest = self._evictable(tick)
        if len(self.sessions) >= self.limits.sessions and idlest is not None:
            self._forget(idlest)

    def _evictable(self, tick: int) -> str | None:
        young = tick - self.limits.session_young_us
        return next(tables.idle_since(self.sessions, young), None)

    def _forget(self, producer: str) -> None:
        session = self.sessions.pop(producer)
        self.forgotten_tick = max(self.forgotten_tick, session.last_tick)

    # ------------------------------------------------------------------- channels and broadcasts

    def _create(self, meta: BatchMeta, create: Create) -> None:
        vcid = meta.column.vcid
        if vcid not in self.vchannels and vcid not in self.deleted:
            self.vchannels[vcid] = Vchannel(
                name=create.name,
                seq=meta.seq,
                tick=meta.tick,
                retention_age_s=create.retention_age_s,
                retention_bytes=create.retention_bytes,
            )
            if self.counted_from >= 0:
                self.offsets[vcid] = Offsets()

    def _delete(self, vcid: int) -> None:
        self._abort_all(DELETED, vcid=vcid)
        self.vchannels.pop(vcid, None)
        self.kept.pop(vcid, None)
        self.deleted.add(vcid)
        if self.offsets.pop(vcid, None) is not None:
            for key in [key for key in self.kafka_sessions if key[0] == vcid]:
                del self.kafka_sessions[key]

    def _trim(self, vcid: int, before: int) -> None:
        known = self.vchannels.get(vcid)
        if known is not None and before > known.trim_before:
            self.vchannels[vcid] = replace(known, trim_before=before)
            if vcid in self.kept:
                self.kept[vcid] = left(self.kept[vcid], before)

    def _broadcast(self, meta: BatchMeta, broadcast: Broadcast) -> None:
        if broadcast.floor > self.broadcast_floor:
            self.broadcast_floor = broadcast.floor
            for key in [key for key in self.broadcasts if key[0] < broadcast.floor]:
                del self.broadcasts[key]
        if broadcast.id >= self.broadcast_floor:
            place = Place(seq=meta.seq, tick=meta.tick, low=meta.column.low)
            self.broadcasts.setdefault((broadcast.id, meta.column.vcid), place)
