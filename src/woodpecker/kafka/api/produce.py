"""Handles Produce.

Batches go to the log in the order of their arrival. A response is sent when all batches of its
request are durable or refused.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import inf
from operator import attrgetter
from typing import Any

from msgspec import Struct, structs

from woodpecker.kafka.api import login
from woodpecker.kafka.api.inspection import RECORD_ERRORS_MAX_COUNT, FaultyRecords, Inspector
from woodpecker.kafka.api.refusals import batch_error_of
from woodpecker.kafka.api.topics_by_id import TopicsById, without_name
from woodpecker.kafka.api.transactions import transactions_for
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.batches import BatchOutcome, NewBatch
from woodpecker.kafka.connection.connection import HangUp
from woodpecker.kafka.connection.produce_calls import DURABLE, Envelope, ProduceCall
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.topic_settings import MAX_BYTES
from woodpecker.kafka.topics.values import is_name
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.frames import write_response
from woodpecker.kafka.wire.records_api import (
    ProducePartitionResponse,
    ProduceResponse,
    ProduceTopicResponse,
    RecordError,
)
from woodpecker.kafka.wire.tables import Part
from woodpecker.streaming.codec.kafka_records import (
    TRANSACTIONAL,
    BadBatch,
    BatchHead,
    Defect,
    check,
    read_head,
    with_append_time,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.access.shares import Writer
from woodpecker.streaming.core.offsets import comes_after
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.write.kafka_admission import UNDIVIDED_UNTIL_VERSION
from woodpecker.streaming.node.quotas import Account

# A batch that arrives later than this was sent after its client had seen the refusal.
EARLY_MS = 5_000
EARLY_MAX_COUNT = 20_000  # for each connection
INT32_MAX = 0x7FFFFFFF
# Members tell each other once a second who is waiting for a quota.
THROTTLE_STEP_MS = 1_000
STALLED_STEP_MS = 50
PERMITTED_MAX_COUNT = 10_000  # topics, for each connection

_IS_DONE, _ERROR = attrgetter("is_done"), attrgetter("error")

# A batch's partition and header once it may be written, or else its refusal.
_Prepared = tuple[LedPartition, BatchHead] | BatchOutcome


class _Transaction(Struct, frozen=True):
    """Holds a request's transactional id, and its coordinator's answers by (vcid, producer, epoch)."""

    name: str
    answers: Mapping[tuple[int, int, int], Verified | Refusal]


class ProduceHandler:
    """Handles the Produce requests of one connection.

    Most requests need no wait, and ``start`` hands their batches to the log at once. The others go
    through ``start_after_waits``, which also finds out what ``start`` relies on. Either way, all
    batches of a request start in one step, so a connection that ends in between writes none of them.
    """

    def __init__(self, context: RequestContext) -> None:
        self._context = context
        self._connection = context.session.producers
        self._early = context.session.early
        self._current = context.partitions.current.get
        self._slowed = context.partitions.slowed
        self._inspector = Inspector(context.runtime, context.scheduler)
        # The client may write to these topics, for as long as the rules and its login stay the same.
        self._permitted: set[str] = set()
        self._rules: object = None
        self._principal: object = None
        self._has_quotas = False
        self._writer = Writer(object())

    def begin_turn(self) -> None:
        """Forget the permissions unless they still hold. Call this after anything was awaited."""
        context = self._context
        rules, principal = context.authorizer.rules, context.session.principal
        if rules is not self._rules or principal is not self._principal:
            self._rules, self._principal = rules, principal
            self._has_quotas = bool(rules and rules.quotas)
            self._permitted.clear()
        elif principal is not None and not login.is_admitted(context):
            self._permitted.clear()

    def start(self, call: ProduceCall) -> bool:
        """Hand all batches to the log, or return False and do nothing if that needs a wait."""
        envelope = call.envelope
        if not (envelope.is_plain and envelope.topics <= self._permitted):
            return False
        partitions: list[Any] = [*map(self._current, envelope.names)]
        has_limits = self._has_quotas or self._slowed
        if None in partitions or (has_limits and _is_over_quota(partitions)):
            return False
        batches = call.batches
        try:
            heads = [*map(check, batches)]
        except BadBatch:
            return False
        for partition, data, head in zip(partitions, batches, heads, strict=True):
            if partition.is_stalled or partition.rules.concern_records:
                return False
            if not self._inspector.is_sound(data, head):
                return False
            call.sound_count += 1
        call.partitions = partitions
        if len(batches) > 1 and envelope.header.version <= UNDIVIDED_UNTIL_VERSION:
            prepared = [*zip(partitions, heads, strict=True)]
            call.outcomes = self._put_prepared(call, envelope.names, prepared)
        else:
            call.outcomes = [
                *map(self._put, envelope.names, partitions, batches, heads, strict=False)
            ]
        if has_limits and _is_over_quota(partitions):
            self._charge_share(call)
        return True

    async def start_after_waits(self, call: ProduceCall) -> None:
        """Wait for all that a request needs, and then hand its batches to the log.

        Raises:
            HangUp: The client may not make requests, or writes to too many absent partitions.
        """
        context, envelope = self._context, call.envelope
        login.admit_request(context, envelope.header.api.name)
        context.session.carries_records = True
        names, by_id = envelope.names, None
        if envelope.ids:
            names, by_id = await _identify(context, envelope)
        rules, has_waited = context.authorizer.rules, False
        if self._slowed or (rules is not None and rules.quotas):
            limited = [await _limited(context, *name) for name in envelope.names]
            has_waited = await self._wait_for_quotas(limited, call.batches)
        txn = None if envelope.transactional_id is None else await _verify(context, call)
        prepared = [await self._prepare(call, at, name, by_id) for at, name in enumerate(names)]
        call.partitions = [
            None if isinstance(batch, BatchOutcome) else batch[0] for batch in prepared
        ]
        call.outcomes = self._put_prepared(call, names, prepared, txn)
        if _is_over_quota(call.partitions) or has_waited:
            self._charge_share(call)

    async def _wait_for_quotas(
        self, partitions: Sequence[LedPartition | None], batches: Sequence[bytes]
    ) -> bool:
        """Stall the connection until its shares cover the batches, and say if it had to ask.

        Kafka delays the next request instead, which a client can escape by reconnecting.
        """
        context = self._context
        if not _is_over_quota(partitions):
            return False
        sizes = _sizes_by_account(partitions, batches)
        while wait_ms := context.quotas.wait_ms(self._writer, sizes):
            await context.runtime.sleep_ms(min(wait_ms, THROTTLE_STEP_MS))
            if not _is_over_quota(partitions):
                break
        return True

    def _charge_share(self, call: ProduceCall) -> None:
        sizes = _sizes_by_account(call.partitions, call.batches)
        call.throttle_ms = min(self._context.quotas.charge_client(self._writer, sizes), INT32_MAX)

    async def _prepare(
        self, call: ProduceCall, at: int, name: tuple[str, int], by_id: TopicsById | None
    ) -> _Prepared:
        """Return a batch's partition and header once it may be written, or else its refusal."""
        envelope, data = call.envelope, call.batches[at]
        if envelope.acks not in (0, *DURABLE):
            return self._refused(KafkaRefusal(Error.INVALID_REQUIRED_ACKS, ""))
        if envelope.header.too_large:
            return self._refused(KafkaRefusal(Error.MESSAGE_TOO_LARGE, envelope.header.too_large))
        try:
            head = check(data)
            partition = await self._open(name, head, by_id)
            while partition.is_stalled:
                await self._context.runtime.sleep_ms(STALLED_STEP_MS)
            rules = partition.rules
            if len(data) <= rules.max_bytes and (at >= call.sound_count or rules.concern_records):
                login.check_letters(self._context, await self._inspector.inspect(rules, data, head))
        except (BadBatch, KafkaRefusal) as error:
            return self._refused(error)
        return partition, head

    async def _open(
        self, name: tuple[str, int], head: BatchHead, by_id: TopicsById | None
    ) -> LedPartition:
        """Check the permission and open the partition. With ``by_id``, ``name`` has a topic's id.

        If that fails, later batches of the producer are refused until this one is retried.
        Otherwise they would overtake it (S2).

        Raises:
            KafkaRefusal: The client may not write to the partition, or it cannot be opened.
            HangUp: The client writes to too many partitions that are not served here.
        """
        context = self._context
        try:
            self.begin_turn()
            topic = name[0] if by_id is None else by_id.topic(name[0]).name
            login.check(context, Action.WRITE, topic)
            if len(self._permitted) >= PERMITTED_MAX_COUNT:
                self._permitted.clear()
            if is_name(topic):
                self._permitted.add(topic)
            return await (by_id or context.partitions).open(*name)
        except KafkaRefusal:
            if head.producer_id >= 0 and is_name(name[0]):
                key, until_ms = (*name, head.producer_id), context.runtime.monotonic_ms() + EARLY_MS
                self._early[key] = head.producer_epoch, self._due_sequence(key, head), until_ms
            if len(self._early) > EARLY_MAX_COUNT:
                raise HangUp("it writes to too many partitions that are not served here") from None
            raise

    def _due_sequence(self, key: tuple[str, int, int], head: BatchHead) -> int:
        """Return the sequence of the producer's batch that must come first, which may be this one."""
        epoch, sequence, until_ms = self._early.get(key, (-1, -1, -inf))
        is_owed = epoch == head.producer_epoch and self._context.runtime.monotonic_ms() < until_ms
        return sequence if is_owed else head.sequence

    def _put_prepared(
        self, call: ProduceCall, names: Sequence[tuple[str, int]], prepared: Sequence[_Prepared],
        txn: _Transaction | KafkaRefusal | None = None,
    ) -> list[BatchOutcome]:  # fmt: skip
        """Give the batches to their partitions, or refuse them all if KafkaJS needs that [C772]."""
        is_undivided = len(names) > 1 and call.envelope.header.version <= UNDIVIDED_UNTIL_VERSION
        if is_undivided and (refusal := self._refusal_of_order(prepared)):
            return [batch if isinstance(batch, BatchOutcome) else refusal for batch in prepared]
        return [
            batch
            if isinstance(batch, BatchOutcome)
            else self._put(name, batch[0], data, batch[1], txn, is_checked=is_undivided)
            for batch, name, data in zip(prepared, names, call.batches, strict=True)
        ]

    def _refusal_of_order(self, prepared: Sequence[_Prepared]) -> BatchOutcome | None:
        refusal = None
        # Each partition is asked, so that one retry satisfies all of them.
        for batch in prepared:
            try:
                if not isinstance(batch, BatchOutcome):
                    batch[0].check_order(batch[1], self._connection)
            except KafkaRefusal as error:
                refusal = refusal or self._refused(error)
        return refusal

    def _put(
        self, name: tuple[str, int], partition: LedPartition, data: bytes, head: BatchHead,
        txn: _Transaction | KafkaRefusal | None = None, *, is_checked: bool = False,
    ) -> BatchOutcome:  # fmt: skip
        """Check a batch against its topic's settings, and give it to its partition."""
        try:
            rules = partition.rules
            if self._early:
                self._check_order((*name, head.producer_id), head)
            if len(data) > rules.max_bytes:
                raise _too_large(len(data), rules.max_bytes)
            batch = NewBatch(
                data,
                head.count,
                head.newest_ms,
                head.producer_id,
                head.producer_epoch,
                head.sequence,
                is_checked,
            )
            if head.attributes & TRANSACTIONAL:
                batch = _in_transaction(batch, txn, partition.vcid)
        except (BadBatch, KafkaRefusal) as error:
            return self._refused(error)
        if not rules.has_append_time:
            return partition.produce(batch, self._connection)
        now_ms = self._context.runtime.now_us() // 1000
        batch = structs.replace(batch, data=with_append_time(data, now_ms), newest_ms=now_ms)
        outcome = partition.produce(batch, self._connection)
        outcome.append_time_ms = now_ms
        return outcome

    def _check_order(self, key: tuple[str, int, int], head: BatchHead) -> None:
        """Raise KafkaRefusal if an earlier batch of the producer must be sent again first."""
        if key in self._early:
            if comes_after(head.sequence, first := self._due_sequence(key, head)):
                text = f"sequence {first} was refused temporarily and must be sent again first"
                raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, text)
            del self._early[key]

    def _refused(self, error: BadBatch | KafkaRefusal) -> BatchOutcome:
        if isinstance(error, BadBatch):
            error = KafkaRefusal(batch_error_of(error), str(error))
        # The frames of a traceback would keep the whole request in a reference cycle.
        error.__traceback__ = error.__context__ = error.__cause__ = None
        asyncio.get_running_loop().call_soon(self._connection.notify)
        return BatchOutcome(self._connection, is_done=True, error=error)

    def response(self, call: ProduceCall) -> list[Part] | None:
        """Return the frame of the response, or None until all batches are durable or refused.

        Raises:
            HangUp: A batch with acks=0 was refused.
        """
        outcomes, success = call.outcomes, call.envelope.success
        if outcomes is None:
            return None
        if success is not None:
            outcome = outcomes[0]
            if not outcome.is_done:
                return None
            if outcome.error is None and not call.throttle_ms:
                return [
                    success.pack(
                        call.correlation,
                        success.before,
                        outcome.offset,
                        outcome.append_time_ms,
                        call.partitions[0].start,  # type: ignore[union-attr]  # it took the batch
                        success.after,
                    )
                ]
        if not all(map(_IS_DONE, outcomes)):
            return None
        if call.envelope.acks or any(map(_ERROR, outcomes)):
            return _full_response(self._context, self._inspector, call, outcomes)
        return []


async def _identify(
    context: RequestContext, envelope: Envelope
) -> tuple[list[tuple[str, int]], TopicsById]:
    """Give a request with topic ids their names, and return its partitions by id."""
    by_id = TopicsById(context)
    await by_id.look_up(envelope.ids)
    keys = [
        (topic_id, index) for topic_id, (_, index) in zip(envelope.ids, envelope.names, strict=True)
    ]
    envelope.names = [(by_id.name_or_nothing(topic_id), index) for topic_id, index in keys]
    return keys, by_id


async def _verify(context: RequestContext, call: ProduceCall) -> _Transaction | KafkaRefusal:
    """Check all partitions to which a transaction writes for the first time, together [C68]."""
    name = call.envelope.transactional_id or ""
    try:
        transactions = await transactions_for(context, name)
    except KafkaRefusal as refused:
        return refused.with_traceback(None)
    written: dict[Holder, list[tuple[str, int]]] = {}
    for (topic, index), data in zip(call.envelope.names, call.batches, strict=True):
        if login.refusal(context, Action.WRITE, topic) is None:
            # The batch gets the same refusal later, and the response reports it then.
            with suppress(BadBatch):
                head = read_head(data)
                if head.attributes & TRANSACTIONAL:
                    who = Holder(name, head.producer_id, head.producer_epoch)
                    written.setdefault(who, []).append((topic, index))
    answers = {}
    for who, partitions in written.items():
        for vcid, answer in (await transactions.verify(who, partitions)).items():
            answers[vcid, who.producer, who.epoch] = answer
    return _Transaction(name, answers)


def _in_transaction(
    batch: NewBatch, txn: _Transaction | KafkaRefusal | None, vcid: int
) -> NewBatch:
    """Add the id of a transactional batch, and what its coordinator said. Raises: KafkaRefusal."""
    if txn is None:
        text = "a transactional batch in a request without a transactional id"
        raise KafkaRefusal(Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, text)
    if isinstance(txn, KafkaRefusal):
        raise KafkaRefusal(txn.reason, txn.message)
    verified = txn.answers.get((vcid, batch.producer_id, batch.producer_epoch))
    return structs.replace(batch, transactional_id=txn.name, verified=verified)


async def _limited(context: RequestContext, topic: str, index: int) -> LedPartition | None:
    """Return a partition of the request, if a quota may apply to its batch."""
    if login.refusal(context, Action.WRITE, topic) is None:
        # The batch gets the same refusal later, and the response reports it then.
        with suppress(KafkaRefusal):
            return await context.partitions.open(topic, index)
    return None


def _is_over_quota(partitions: Sequence[LedPartition | None]) -> bool:
    is_over = False
    # Each is asked, because that also charges the batches that its log has gathered.
    for partition in partitions:
        if partition is not None and partition.is_over_quota():
            is_over = True
    return is_over


def _sizes_by_account(
    partitions: Sequence[LedPartition | None], batches: Sequence[bytes]
) -> Counter[Account]:
    sizes = Counter[Account]()
    for partition, data in zip(partitions, batches, strict=True):
        for account in partition.accounts if partition is not None else ():
            sizes[account] += len(data)
    return sizes


def _too_large(size_bytes: int, max_bytes: int) -> BadBatch:
    text = f"a batch of {size_bytes} bytes, and the topic's {MAX_BYTES} is {max_bytes}"
    return BadBatch(Defect.TOO_LARGE, text)


def _record_errors(indexes: Sequence[int], message: str | None) -> list[RecordError]:
    """Name the faulty records, so that clients do not blame the rest of their batch (KIP-467)."""
    return [
        RecordError(batch_index=index, batch_index_error_message=message)
        for index in indexes[:RECORD_ERRORS_MAX_COUNT]
    ]


def _full_response(
    context: RequestContext, inspector: Inspector, call: ProduceCall, outcomes: list[BatchOutcome]
) -> list[Part]:
    envelope = call.envelope
    topics: dict[str, list[ProducePartitionResponse]] = {}
    for at, ((topic, index), outcome) in enumerate(zip(envelope.names, outcomes, strict=True)):
        if outcome.error is None:
            response = ProducePartitionResponse(
                index=index,
                base_offset=outcome.offset,
                log_append_time_ms=outcome.append_time_ms,
                log_start_offset=call.partitions[at].start,  # type: ignore[union-attr]  # as above
            )
        else:
            response = _refusal_response(context, inspector, call, at, outcome.error)
            # With acks=0, closing the connection is the only way to report an error.
            if not envelope.acks:
                raise HangUp(f"a batch for {topic!r} was refused: {response.error_message}")
        topics.setdefault(envelope.ids[at] if envelope.ids else topic, []).append(response)
    responses = [
        ProduceTopicResponse(topic_id=bytes.fromhex(name), partition_responses=partitions)
        if envelope.ids
        else ProduceTopicResponse(name=name, partition_responses=partitions)
        for name, partitions in topics.items()
    ]
    body = ProduceResponse(responses=responses, throttle_time_ms=call.throttle_ms)
    return write_response(structs.replace(envelope.header, correlation=call.correlation), body)


def _refusal_response(
    context: RequestContext, inspector: Inspector, call: ProduceCall, at: int, error: Exception
) -> ProducePartitionResponse:
    if not isinstance(error, KafkaRefusal):
        raise error
    (topic, index), partition = call.envelope.names[at], call.partitions[at]
    context.session.client = call.envelope.header.client
    context.warn(topic, error.reason, error.message)
    indexes: Sequence[int] = ()
    if isinstance(error, FaultyRecords):
        indexes = error.indexes
    elif error.reason is Error.INVALID_TIMESTAMP and partition is not None:
        indexes = inspector.records_with_bad_times(partition.rules, call.batches[at])
    if call.envelope.ids:
        error = without_name(context, topic, error, was_open=partition is not None)
    return ProducePartitionResponse(
        index=index,
        error_code=error.reason,
        error_message=error.message or None,
        record_errors=_record_errors(indexes, error.message),
    )
