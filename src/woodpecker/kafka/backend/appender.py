"""Appends the record batches of Kafka producers to the log of a pchannel, a turn at a time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import partial
from typing import Any

from msgspec.structs import asdict

from woodpecker.kafka.backend.refusals import RETRIABLE, refused
from woodpecker.kafka.ports import Connection, NewBatch
from woodpecker.runtime.tasks import TaskSet
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.batch_meta import Records, TxnRecords
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import number_of_write
from woodpecker.streaming.core.write.admission import SPARED_SHARE, Pressure, Refuse
from woodpecker.streaming.core.write.kafka_admission import Again, validate_records
from woodpecker.streaming.core.write.rates import Mode
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES
from woodpecker.streaming.node.sequencer import ClockReading

LATER_MS = 100
# Batches wait this long for a log that has no space, for example on a full disk. After that they
# are refused, so that their producers learn the reason.
FULL_WAIT_MS = 5_000

# Back-pressure makes a batch wait and never refuses it. A producer that is not idempotent would
# send a refused batch again behind later ones, and one with acks=0 would not send it again at all.
_NO_PRESSURE = Pressure()


class _Sent:
    """One produced batch and its outcome. It implements ``kafka.ports.Outcome``.

    Unlike a future, it calls back at once, which saves a turn of the event loop for each batch.
    """

    __slots__ = (
        "_callbacks", "_error", "_is_done", "ahead_max_ms", "batch", "connection", "offset",
        "records", "vcid",
    )  # fmt: skip

    def __init__(
        self, vcid: int, batch: NewBatch, connection: Connection, ahead_max_ms: int
    ) -> None:
        self.vcid = vcid
        self.batch = batch
        self.records = Records(
            count=batch.count,
            size_bytes=len(batch.data),
            newest_ms=max(batch.newest_ms, -1),
            producer=batch.producer_id,
            epoch=batch.producer_epoch,
            sequence=batch.sequence,
        )
        self.connection = connection
        self.ahead_max_ms = ahead_max_ms
        self.offset = -1
        self._is_done = False
        self._error: Exception | None = None
        self._callbacks: list[Callable[[Any], object]] = []

    def finish(self, error: Exception | None = None) -> None:
        self._is_done, self._error = True, error
        callbacks, self._callbacks = self._callbacks, []
        for told in callbacks:
            told(self)

    def done(self) -> bool:
        return self._is_done

    def result(self) -> int:
        if self._error is not None:
            raise self._error
        return self.offset

    def add_done_callback(self, told: Callable[[Any], object], /) -> None:
        if self._is_done:
            told(self)
        else:
            self._callbacks.append(told)

    def __await__(self) -> Generator[Any, None, int]:
        done = asyncio.Event()
        self.add_done_callback(lambda _: done.set())
        yield from done.wait().__await__()
        return self.result()


class BatchAppender:
    """Validates and appends record batches in arrival order, for one leader on one event loop.

    The batches that arrive in one turn of the event loop are gathered, and then written together
    with one reading of the clocks. A batch that the log has no room for waits here, and so do all
    batches after it. Nothing is awaited between validating a batch and writing it, so the
    validation cannot go stale [C5].
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._loop = asyncio.get_running_loop()
        self._gathered: deque[_Sent] = deque()
        self._is_waiting = False  # for room, after which a task writes what is gathered
        self._full_since_ms: float | None = None
        self._spared_bytes = int(leader.settings.queue_bytes * SPARED_SHARE)
        self._tasks = TaskSet(leader.runtime)

    def put(self, vcid: int, batch: NewBatch, connection: Connection, ahead_max_ms: int) -> _Sent:
        """Append a batch after all earlier ones. Its outcome is the base offset, or Refused."""
        if not self._gathered:
            self._loop.call_soon(self.write_gathered)
        sent = _Sent(vcid, batch, connection, ahead_max_ms)
        self._gathered.append(sent)
        return sent

    @property
    def is_stalled(self) -> bool:
        """Whether the log is so far behind that callers should keep their batches for now."""
        return self._leader.rate.mode is Mode.REJECT and self._leader.refusal is None

    def write_gathered(self) -> None:
        """Write the gathered batches, as far as the log has room for them."""
        leader, gathered = self._leader, self._gathered
        if self._is_waiting or not gathered:
            return
        now, wall_us = leader.sequencer.read_clock(), leader.runtime.now_us()
        while gathered:
            sent = gathered[0]
            cost = sent.records.size_bytes + ENTRY_OVERHEAD_BYTES + self._spared_bytes
            if not leader.has_room(cost, now):
                self._write_after(partial(leader.wait_for_room, cost))
                return
            try:
                if not self._take(sent, now, wall_us):
                    self._write_after(partial(leader.runtime.sleep_ms, LATER_MS))
                    return
            except Exception as bug:  # noqa: BLE001  it closes only the connection of this batch
                sent.finish(bug)
            gathered.popleft()

    def _write_after(self, wait: Callable[[], Awaitable[None]]) -> None:
        async def write() -> None:
            await wait()
            self._is_waiting = False
            self.write_gathered()

        self._is_waiting = True
        self._spawn(write(), "Kafka batches wait for room")

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        self._tasks.spawn(work, f"{self._leader.name}: {name}")

    # --- steps that never await ---

    def _take(self, sent: _Sent, now: ClockReading, wall_us: int) -> bool:
        """Validate a batch, then write it, answer it as a duplicate, or refuse it.

        Return False if none of these was done, because the batch has to wait for space.
        """
        leader, sequencer = self._leader, self._leader.sequencer
        if leader.refusal is not None:
            self._refuse(sent, leader.refusal)
            return True
        judged = validate_records(
            sequencer.fold,
            sent.vcid,
            sent.records,
            tick=sequencer.ticks.first(now.clock_us),
            pressure=leader.context.quotas.pressure(
                sequencer.fold, sent.vcid, _NO_PRESSURE, rate=False
            ),
            held_back=sent.connection.refused.get((sent.vcid, sent.records.producer)),
            ahead_max_ms=sent.ahead_max_ms,
            wall_us=wall_us,
        )
        if sent.batch.transactional_id is not None and isinstance(judged, Records):
            judged = self._in_transaction(sent, sent.batch.transactional_id, now)
        if isinstance(judged, Records):
            return self._write(sent, judged, now)
        if isinstance(judged, Again):
            leader.counts.repeat()
            sent.offset = judged.offset
            sequencer.after_all(partial(self._answer, sent, None), is_repeat=True)
        else:
            leader.counts.refused(judged.refusal)
            self._hold_back(sent, judged.refusal)
            self._spawn(self._refuse_when_sure(sent, judged), "refuse a Kafka batch")
        return True

    def _in_transaction(self, sent: _Sent, name: str, now: ClockReading) -> TxnRecords | Refuse:
        """Give a batch the number of its transaction, or refuse it [C69]."""
        fold, records = self._leader.sequencer.fold, sent.records
        who = Holder(name, records.producer, records.epoch)
        number = number_of_write(fold, sent.vcid, who, sent.batch.verified, now.monotonic_us)
        if isinstance(number, Refusal):
            return Refuse(refusal=number, rests_on=fold.next_seq)
        return TxnRecords(**asdict(records), number=number, transactional_id=name)

    def _write(self, sent: _Sent, records: Records, now: ClockReading) -> bool:
        leader, sequencer = self._leader, self._leader.sequencer
        answer = partial(self._answer, sent, now)
        try:
            meta = leader.write_record(
                records, vcid=sent.vcid, payload=sent.batch.data, answer=answer, now=now
            )
        except refusals.Refused as error:
            is_full = error.refusal.kind is ErrorCode.LATER
            if is_full and self._may_wait_for_space(now.monotonic_us / 1000):
                return False
            self._refuse(sent, error.refusal)
            return True
        sent.offset, self._full_since_ms = meta.column.offset, None
        if sent.connection.refused:
            sent.connection.refused.pop((sent.vcid, sent.records.producer), None)
        leader.context.quotas.wrote(leader.name, sequencer.fold, sent.vcid, sent.records.size_bytes)
        return True

    def _may_wait_for_space(self, now_ms: float) -> bool:
        if self._full_since_ms is None:
            self._full_since_ms = now_ms
        return now_ms < self._full_since_ms + FULL_WAIT_MS

    # --- outcomes ---

    def _answer(self, sent: _Sent, written: ClockReading | None, refusal: Refusal | None) -> None:
        """Give a batch its outcome. ``written`` is None for a duplicate."""
        if refusal is not None:
            self._refuse(sent, refusal)
            return
        if written is not None:
            took_us = self._leader.sequencer.settled_us - written.monotonic_us
            self._leader.counts.ack(sent.records.size_bytes, took_us / 1000)
        sent.finish()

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
        sent.finish(refused(refusal))

    def _hold_back(self, sent: _Sent, refusal: Refusal) -> None:
        """Remember a batch that will be retried, so that later ones cannot overtake it (S2)."""
        records, held = sent.records, sent.connection.refused
        if records.producer < 0 or refused(refusal).reason not in RETRIABLE:
            return
        key = sent.vcid, records.producer
        if key not in held or held[key][0] < records.epoch:
            held[key] = records.epoch, records.sequence
