"""Appends the record batches of Kafka producers to the log of a pchannel."""

from __future__ import annotations

import asyncio
from collections import deque

from msgspec import Struct

from woodpecker.errors import InvalidRequest, NotWritten, WoodpeckerError
from woodpecker.kafka.backend.refusals import RETRIABLE, refused
from woodpecker.kafka.ports import Connection, NewBatch
from woodpecker.runtime.tasks import TaskSet
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.admission import Refuse
from woodpecker.streaming.core.batch_meta import BatchMeta, Records
from woodpecker.streaming.core.kafka_admission import Again, validate_records
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES
from woodpecker.streaming.node.sequencer import refusal_of

LATER_MS = 100


class _Sent(Struct, frozen=True, kw_only=True):
    """Holds one produced batch and the future for its outcome."""

    vcid: int
    batch: NewBatch
    records: Records
    connection: Connection
    ahead_max_ms: int
    done: asyncio.Future[int]


class BatchAppender:
    """Validates and appends record batches in arrival order, for one leader on one event loop.

    A batch that the log has no room for waits here, and so do all batches after it. Nothing is
    awaited between validating a batch and writing it, so the validation cannot go stale [C5].
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._waiting: deque[_Sent] = deque()
        self._tasks = TaskSet(leader.runtime)

    def put(
        self, vcid: int, batch: NewBatch, connection: Connection, ahead_max_ms: int
    ) -> asyncio.Future[int]:
        """Append a batch after all earlier ones.

        The future resolves to the base offset once the batch is durable, or raises Refused.
        """
        done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        records = Records(
            count=batch.count,
            size_bytes=len(batch.data),
            newest_ms=max(batch.newest_ms, -1),
            producer=batch.producer_id,
            epoch=batch.producer_epoch,
            sequence=batch.sequence,
        )
        sent = _Sent(
            vcid=vcid,
            batch=batch,
            records=records,
            connection=connection,
            ahead_max_ms=ahead_max_ms,
            done=done,
        )
        if self._waiting or not self._leader.has_room(_cost_of(sent)):
            self._waiting.append(sent)
            if len(self._waiting) == 1:
                self._spawn(self._write_waiting(), "Kafka batches wait for room")
        else:
            self._take(sent)
        return done

    async def _write_waiting(self) -> None:
        while self._waiting:
            await self._leader.wait_for_room(_cost_of(self._waiting[0]))
            self._take(self._waiting.popleft())

    def _spawn(self, work: object, name: str) -> None:
        self._tasks.spawn(work, f"{self._leader.name}: {name}")  # type: ignore[arg-type]

    # --- steps that never await ---

    def _take(self, sent: _Sent) -> None:
        """Validate a batch, then write it, answer it as a duplicate, or refuse it."""
        leader, sequencer = self._leader, self._leader.sequencer
        if leader.refusal is not None:
            self._refuse(sent, leader.refusal)
            return
        judged = validate_records(
            sequencer.fold,
            sent.vcid,
            sent.records,
            tick=sequencer.next_tick,
            pressure=leader.context.quotas.pressure(
                sequencer.fold, sent.vcid, leader.pressure, rate=False
            ),
            held_back=sent.connection.refused.get((sent.vcid, sent.records.producer)),
            ahead_max_ms=sent.ahead_max_ms,
            wall_us=leader.runtime.now_us(),
        )
        match judged:
            case Again(offset=offset):
                leader.counts.repeat()
                sequencer.after_all(
                    lambda refusal: self._answer(sent, refusal, offset), is_repeat=True
                )
            case Refuse():
                leader.counts.refused(judged.refusal)
                self._hold_back(sent, judged.refusal)
                self._spawn(self._refuse_when_sure(sent, judged), "refuse a Kafka batch")
            case Records():
                self._write(sent)

    def _write(self, sent: _Sent) -> None:
        leader, sequencer = self._leader, self._leader.sequencer
        meta: BatchMeta | None = None
        sent_ms = leader.runtime.monotonic_ms()

        def answer(refusal: Refusal | None) -> None:
            assert meta is not None
            if refusal is None:
                leader.counts.ack(sent.records.size_bytes, leader.runtime.monotonic_ms() - sent_ms)
            self._answer(sent, refusal, meta.column.offset)

        try:
            meta = sequencer.write_control(
                sent.records, vcid=sent.vcid, payload=sent.batch.data, answer=answer
            )
        except WoodpeckerError as error:
            # The log had no room after all.
            if isinstance(error, NotWritten) and sequencer.ended is None:
                refusal = Refusal(kind=ErrorCode.LATER, message=str(error), after_ms=LATER_MS)
            elif isinstance(error, InvalidRequest):
                refusal = Refusal(kind=ErrorCode.INVALID, message=str(error))
            else:
                refusal = refusal_of(error)
            self._refuse(sent, refusal)
            return
        sent.connection.refused.pop((sent.vcid, sent.records.producer), None)
        self._leader.context.quotas.wrote(
            self._leader.name, sequencer.fold, sent.vcid, len(sent.batch.data)
        )

    # --- outcomes ---

    def _answer(self, sent: _Sent, refusal: Refusal | None, offset: int) -> None:
        if refusal is not None:
            self._refuse(sent, refusal)
        elif not sent.done.done():
            sent.done.set_result(offset)

    async def _refuse_when_sure(self, sent: _Sent, refuse: Refuse) -> None:
        """Refuse a batch once the writes that the refusal rests on are durable [C6].

        If the refusal rests on something missing from the fold, prove ownership first. A newer
        leader may have it, and a replaced one must not report it as missing [C7].
        """
        refusal = refuse.refusal
        try:
            await self._leader.settled()
            if refuse.needs_proof:
                await self._leader.prove()
        except refusals.Refused as error:
            refusal = error.refusal
        self._refuse(sent, refusal)

    def _refuse(self, sent: _Sent, refusal: Refusal) -> None:
        self._hold_back(sent, refusal)
        if not sent.done.done():
            sent.done.set_exception(refused(refusal))
            # Mark the exception as retrieved, because the client may have disconnected.
            sent.done.exception()

    def _hold_back(self, sent: _Sent, refusal: Refusal) -> None:
        """Remember a batch that will be retried, so that later ones cannot overtake it (S2)."""
        records, held = sent.records, sent.connection.refused
        if records.producer < 0 or refused(refusal).reason not in RETRIABLE:
            return
        key = sent.vcid, records.producer
        if key not in held or held[key][0] < records.epoch:
            held[key] = records.epoch, records.sequence


def _cost_of(sent: _Sent) -> int:
    return sent.records.size_bytes + ENTRY_OVERHEAD_BYTES
