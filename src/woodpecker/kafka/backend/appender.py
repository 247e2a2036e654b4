"""Appends the record batches of Kafka producers to the log of a pchannel, a turn at a time."""

import asyncio
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import partial
from itertools import accumulate
from math import inf
from typing import Any

from msgspec.structs import asdict

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.backend.batch_keys import BatchKeys, KeyReader
from woodpecker.kafka.backend.refusals import RETRIABLE, refused
from woodpecker.kafka.batches import BatchOutcome, Connection, NewBatch
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.batch_meta import Records, TxnRecords
from woodpecker.streaming.core.offsets import comes_after
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.write.admission import SPARED_SHARE, Refuse
from woodpecker.streaming.core.write.kafka_admission import Again
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.quotas import Accounts, Quotas
from woodpecker.streaming.node.read.log_batch import ENTRY_OVERHEAD_BYTES
from woodpecker.streaming.node.sequencer import ClockReading, Rejected
from woodpecker.streaming.node.txn.writing import hurry_if_spanning

LATER_MS = 100
# Batches wait this long for a log that has no space, for example on a full disk. After that they
# are refused, so that their producers learn the reason.
FULL_WAIT_MS = 5_000
# A turn goes into one block. Larger ones would leave blocks half empty, and fill the queue in leaps.
TURN_MAX_BYTES, TURN_MAX_COUNT = 512 << 10, 1_024


class Sent(BatchOutcome, kw_only=True):
    """A produced batch on its way to the log.

    Attributes:
        ahead_max_ms: as for ``validate_records``.
        accounts: the quotas of its partition, from whose spare bytes its size was taken.
        checked: its epoch and sequence number, if ``check_order`` has let it pass. It may then start
            a session, because its own may have been evicted since, even by its own request [C772].
        keys: what is known of them, if its channel has conditional writes.
    """

    vcid: int
    batch: NewBatch
    records: Records
    ahead_max_ms: int
    accounts: Accounts
    checked: tuple[int, int] | None = None
    keys: BatchKeys | None = None


class _QuotaRefusals(dict[Accounts, Refusal | None]):
    """The quotas that the batches of one turn have met, each with its refusal if it is exceeded."""

    def __init__(self, quotas: Quotas) -> None:
        self._quotas = quotas

    def __missing__(self, accounts: Accounts) -> Refusal | None:
        refusal = self[accounts] = self._quotas.refusal(accounts)
        return refusal


class BatchAppender:
    """Validates and appends record batches in arrival order, for one leader on one event loop.

    The batches that arrive in one turn of the event loop are gathered. They share one reading of
    the clocks, one look at the room and the quotas, one call of the log, and one acknowledgement.
    Batches that the log has no room for wait here. Nothing is awaited between validating a batch
    and writing it, so the validation cannot go stale [C5].
    """

    def __init__(self, leader: PchannelLeader) -> None:
        self._leader = leader
        self._sequencer, self._sequenced = leader.sequencer, leader.sequenced
        self._quotas = leader.context.quotas
        self._now_us, self._count_ack = leader.runtime.now_us, leader.counts.ack
        self._loop = asyncio.get_running_loop()
        self._gathered: list[Sent] = []
        self._opening: set[str] = set()  # the ids whose transactions reach a partition in this turn
        self._is_waiting = False  # for room, after which a task writes what is gathered
        self._full_since_ms: float | None = None
        self._keys = KeyReader(leader)
        self._aside: dict[int, list[Sent]] = {}  # by vcid, those that a reservation delays
        self._spared_bytes = int(leader.settings.queue_bytes * SPARED_SHARE)
        self._scope = Scope(leader.runtime, on_failure=leader.sequencer.end_after_bug)

    def put(self, sent: Sent) -> None:
        """Append a batch after all earlier ones."""
        if not self._gathered:
            self._loop.call_soon(self.write_gathered)
        self._gathered.append(sent)

    def check_order(self, vcid: int, records: Records, connection: Connection) -> None:
        """Refuse a batch before it is put, if it may overtake an older one. Raises: KafkaRefusal."""
        key = vcid, records.producer
        if self._sequenced.may_overtake(vcid, records, connection.refused.get(key)) is None:
            return
        # The older batch may have been gathered in this very turn.
        self.write_gathered()
        if refusal := self._sequenced.may_overtake(vcid, records, connection.refused.get(key)):
            self._leader.counts.refused(refusal)
            self._leader.check_ownership_if_stale()
            _hold_back(connection, vcid, records, refusal)
            raise refused(refusal)

    def write_gathered(self) -> None:
        """Write the gathered batches, as far as the log has room for them."""
        leader, gathered = self._leader, self._gathered
        while gathered and not self._is_waiting:
            batches, totals = _next_turn(gathered)
            count, now = len(batches), self._sequencer.read_clock()
            cost = totals[-1] + ENTRY_OVERHEAD_BYTES * count + self._spared_bytes
            if leader.refusal is not None:
                del gathered[:count]
                self._refuse(batches, leader.refusal)
            elif self._keys.is_needed and not (self._read_keys(batches) and self._admit(batches)):
                continue
            elif leader.has_room(cost, now):
                del gathered[: self._write_turn(batches, totals, now)]
            else:
                self._write_after(partial(leader.wait_for_room, cost))

    def _read_keys(self, batches: list[Sent]) -> bool:
        """Read the keys that conditional writes need, or return False and do that in steps."""
        for sent in batches:
            if self._keys.lacks(sent.vcid, sent.keys):
                steps = self._keys.reading(sent.vcid, sent.batch.data, sent.connection)
                sent.keys = self._keys.work.attempt(steps)
                if sent.keys is None:
                    self._write_after(partial(self._finish_reading, sent, steps))
                    return False
        return True

    async def _finish_reading(self, sent: Sent, steps: Generator[int, None, BatchKeys]) -> None:
        sent.keys = await self._keys.work.run(steps)

    def _admit(self, batches: list[Sent]) -> bool:
        """Set aside those that a reservation delays, with all later ones of their partitions [C1264]."""
        if not (self._aside or self._leader.reservations.by_vcid):
            return True
        kept: list[Sent] = []
        for sent in batches:
            if sent.vcid not in self._aside and self._keys.delay_ms(sent.vcid, sent.keys):
                self._aside[sent.vcid] = []
                self._spawn(self._take_back(sent), "Kafka batches wait for a reservation")
            self._aside.get(sent.vcid, kept).append(sent)
        self._gathered[: len(batches)] = kept
        return len(kept) == len(batches)

    async def _take_back(self, first: Sent) -> None:
        while delay_ms := self._keys.delay_ms(first.vcid, first.keys):
            await self._leader.runtime.sleep_ms(delay_ms)
        self._gathered[:0] = self._aside.pop(first.vcid)
        self.write_gathered()

    def _write_after(self, wait: Callable[[], Awaitable[None]]) -> None:
        async def write() -> None:
            await wait()
            self._is_waiting = False
            self.write_gathered()

        self._is_waiting = True
        self._spawn(write(), "Kafka batches wait for room")

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        self._scope.background(work, f"{self._leader.name}: {name}")

    # --- steps that never await ---

    def _write_turn(self, batches: list[Sent], totals: list[int], now: ClockReading) -> int:
        """Write batches up to the first whose answer needs more, and return how many are dealt with.

        The result is 0 only if the first one has to wait for space.
        """
        sequencer, wall_us = self._sequencer, self._now_us()
        tick = sequencer.tick_at(now)
        validate, over_quota = self._sequenced.records_validator(), _QuotaRefusals(self._quotas)
        written: list[Sent] = []
        waiting: list[Sent] = []  # for a session; they are refused without ending the turn
        answer = partial(self._answer, written, waiting, totals, now.monotonic_us)
        room = self._leader.session_room
        judged: Records | Again | Refuse | Exception
        try:
            with sequencer.kafka_turn(len(batches), totals[-1], now, answer) as write:
                for sent in batches:
                    records, held = sent.records, sent.connection.refused
                    held_back = held.get((sent.vcid, records.producer)) if held else None
                    barred = over_quota[sent.accounts] if sent.accounts else None
                    judged = validate(
                        sent.vcid, records, tick=tick, held_back=held_back or sent.checked,
                        barred=barred if sent.keys is None else sent.keys.refusal or barred,
                        ahead_max_ms=sent.ahead_max_ms, wall_us=wall_us, session_room=room,
                    )  # fmt: skip
                    if judged is not records:
                        if not isinstance(judged, Refuse) or judged.rests_on:
                            break
                        self._make_wait(sent, judged.refusal)
                        waiting.append(sent)
                        judged = records
                        continue
                    if sent.batch.transactional_id is not None:
                        judged = self._in_transaction(sent, sent.batch.transactional_id, now)
                        if isinstance(judged, Refuse):
                            break
                        records = judged
                    if sent.keys is None:
                        sent.offset = write(records, sent.vcid, sent.batch.data)
                    else:
                        data, keys = sent.batch.data, sent.keys
                        sent.offset = self._keys.write(write, records, sent.vcid, data, keys)
                    written.append(sent)
                    if held:
                        held.pop((sent.vcid, records.producer), None)
        except Exception as error:  # noqa: BLE001  even a bug affects only the batch that meets it
            judged = error
        self._end_turn(written, waiting, has_quotas=bool(over_quota))
        count = len(written) + len(waiting)
        if isinstance(judged, Records):
            return count
        return count + self._answer_unwritten(batches[count], judged, now)

    def _end_turn(self, written: list[Sent], waiting: list[Sent], *, has_quotas: bool) -> None:
        if self._opening:
            hurry_if_spanning(self._leader, self._opening)
            self._opening.clear()
        if written:
            self._full_since_ms = None
            if has_quotas:
                self._charge(written)
        if waiting:
            # Otherwise a replaced leader would refuse these producers forever.
            self._leader.check_ownership_if_stale()
            _finish(waiting)

    def _charge(self, written: list[Sent]) -> None:
        sizes = defaultdict[Accounts, int](int)
        for sent in written:
            sizes[sent.accounts] += sent.records.size_bytes
        for accounts, size_bytes in sizes.items():
            self._quotas.charge(self._leader.name, accounts, size_bytes)

    def _in_transaction(self, sent: Sent, name: str, now: ClockReading) -> TxnRecords | Refuse:
        """Give a batch the number of its transaction, or refuse it [C69]."""
        records, verified = sent.records, sent.batch.verified
        who = Holder(name, records.producer, records.epoch)
        number = self._sequenced.transaction_of_write(sent.vcid, who, verified, now.monotonic_us)
        if isinstance(number, Refuse):
            return number
        # The later batches of a long transaction would only use up the log's allowance.
        if verified is not None:
            self._opening.add(name)
        return TxnRecords(**asdict(records), number=number, transactional_id=name)

    # --- outcomes ---

    def _answer_unwritten(
        self, sent: Sent, why: Again | Refuse | Exception, now: ClockReading
    ) -> bool:
        """Answer a batch as a duplicate or refuse it. Return False if it waits for space instead."""
        leader = self._leader
        if isinstance(why, Again):
            leader.counts.repeat()
            sent.offset = why.offset
            # It will not come again, so nothing may wait for it once the session is evicted.
            sent.connection.refused.pop((sent.vcid, sent.records.producer), None)
            self._sequencer.after_all(partial(self._answer_repeat, sent), is_repeat=True)
        elif isinstance(why, Refuse):
            leader.counts.refused(why.refusal)
            _hold_back(sent.connection, sent.vcid, sent.records, why.refusal)
            self._spawn(self._refuse_when_sure(sent, why), "refuse a Kafka batch")
        elif isinstance(why, Rejected):
            self._refuse([sent], why.refusal)
        elif isinstance(why, WoodpeckerError):
            refusal = leader.refusal_of_write(why)
            if refusal.kind is ErrorCode.LATER and self._may_wait_for_space(
                now.monotonic_us / 1000
            ):
                self._write_after(partial(leader.runtime.sleep_ms, LATER_MS))
                return False
            self._refuse([sent], refusal)
        else:
            sent.error = why
            _finish([sent])
        return True

    def _make_wait(self, sent: Sent, refusal: Refusal) -> None:
        """Refuse a batch that cannot start a session yet [C694]. The caller finishes it."""
        self._leader.counts.refused(refusal)
        _hold_back(sent.connection, sent.vcid, sent.records, refusal)
        sent.error = refused(refusal)

    def _may_wait_for_space(self, now_ms: float) -> bool:
        if self._full_since_ms is None:
            self._full_since_ms = now_ms
        return now_ms < self._full_since_ms + FULL_WAIT_MS

    def _answer(
        self, batches: list[Sent], waiting: list[Sent], totals: list[int], sent_us: int,
        refusal: Refusal | None,
    ) -> None:  # fmt: skip
        """Answer the written batches of a turn. Together with ``waiting``, they are its first ones."""
        if refusal is None:
            size_bytes = totals[len(batches) + len(waiting) - 1]
            for sent in waiting:
                size_bytes -= sent.records.size_bytes
            self._count_ack(len(batches), size_bytes, (self._sequencer.settled_us - sent_us) / 1000)
            _finish(batches)
        else:
            self._refuse(batches, refusal)

    def _answer_repeat(self, sent: Sent, refusal: Refusal | None) -> None:
        if refusal is None:
            _finish([sent])
        else:
            self._refuse([sent], refusal)

    async def _refuse_when_sure(self, sent: Sent, refuse: Refuse) -> None:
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
        self._refuse([sent], refusal)

    def _refuse(self, batches: list[Sent], refusal: Refusal) -> None:
        for sent in batches:
            _hold_back(sent.connection, sent.vcid, sent.records, refusal)
            sent.error = refused(refusal)
        _finish(batches)


def _hold_back(connection: Connection, vcid: int, records: Records, refusal: Refusal) -> None:
    """Remember a batch that will be retried, so that later ones cannot overtake it (S2)."""
    if records.producer < 0:
        return
    key = vcid, records.producer
    if refused(refusal).reason not in RETRIABLE:
        # It will not come again, so the later batches must stop waiting for it.
        if connection.refused.get(key) == (records.epoch, records.sequence):
            del connection.refused[key]
        return
    epoch, sequence = connection.refused.get(key, (-inf, 0))
    is_older = epoch == records.epoch and comes_after(sequence, records.sequence)
    if epoch < records.epoch or is_older:
        connection.refused[key] = records.epoch, records.sequence


def _next_turn(gathered: list[Sent]) -> tuple[list[Sent], list[int]]:
    """Return the first batches that fit into a turn, at least one, and running totals of their bytes."""
    totals = list(accumulate([sent.records.size_bytes for sent in gathered[:TURN_MAX_COUNT]]))
    count = bisect_right(totals, TURN_MAX_BYTES) or 1
    return gathered[:count], totals[:count]


def _finish(batches: list[Sent]) -> None:
    connections: dict[Connection, None] = {}
    for sent in batches:
        sent.is_done = True
        connections[sent.connection] = None
    for connection in connections:
        connection.notify()
