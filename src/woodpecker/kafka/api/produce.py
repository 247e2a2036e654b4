"""Handles Produce.

Batches go to the log in the order of their arrival. A response is sent when all batches of its
request are durable or refused.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf

from msgspec import Struct

from woodpecker.codec.kafka_records import (
    TRANSACTIONAL,
    BadBatch,
    BatchHead,
    Defect,
    OpenBatch,
    check,
    read_head,
    unpack,
    with_append_time,
)
from woodpecker.errors import Corrupt
from woodpecker.kafka.api.login import open_partition, refusal
from woodpecker.kafka.api.refusals import batch_error_of
from woodpecker.kafka.api.transactions import transactions_for
from woodpecker.kafka.connection import HangUp, Later, Silence
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.ports import (
    BatchRules,
    KafkaRefusal,
    NewBatch,
    Outcome,
    Partition,
    is_name,
)
from woodpecker.kafka.topic_settings import BEFORE_MS, MAX_BYTES
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import (
    ProducePartition,
    ProducePartitionResponse,
    ProduceRequest,
    ProduceResponse,
    ProduceTopicResponse,
    RecordError,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.offsets import comes_after
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified

# Both values of acks mean the same here, because every acknowledged batch is durable.
DURABLE = (-1, 1)
KEY_STEPS_A_TURN = 4
# A batch that arrives later than this was sent after its client had seen the refusal.
EARLY_MS = 5_000
EARLY_MAX_COUNT = 20_000  # for each connection
NO_TIME = -1
INT32_MAX = 0x7FFFFFFF
# Members tell each other once a second who is waiting for a quota.
THROTTLE_STEP_MS = 1_000
STALLED_STEP_MS = 50
# A response names at most this many records of a batch, which may have millions.
RECORD_ERRORS_MAX_COUNT = 10_000
NEEDS_KEY = "this topic is compacted, so every record needs a key"


class _PendingBatch(Struct):
    """Tracks one batch of a request, which is either in flight or already refused."""

    topic: str
    index: int
    offset: Outcome | None = None
    error: Error = Error.NONE
    message: str | None = None
    append_time_ms: int = -1
    data: bytes = b""
    rules: BatchRules | None = None
    record_errors: Sequence[RecordError] = ()


class _Transaction(Struct, frozen=True):
    """Holds a request's transactional id, and its coordinator's answers by (vcid, producer, epoch)."""

    name: str
    answers: Mapping[tuple[int, int, int], Verified | Refusal]


async def produce(context: RequestContext, request: ProduceRequest) -> Later:
    """Hand all batches to the log and return without waiting for them to become durable."""
    rules = context.authorizer.rules
    limited = await _limited(context, request) if rules is not None and rules.quotas else []
    if limited:
        await _wait_for_quotas(context, limited)
    txn = None if request.transactional_id is None else await _verify(context, request)
    begun = []
    for topic in request.topic_data:
        for partition in topic.partition_data:
            one = _PendingBatch(topic.name, partition.index)
            begun.append(one)
            if request.acks not in (0, *DURABLE):
                one.error = Error.INVALID_REQUIRED_ACKS
            elif context.session.too_large:
                one.error, one.message = Error.MESSAGE_TOO_LARGE, context.session.too_large
            else:
                await _begin(context, one, partition, txn)
    waits = [one.offset for one in begun if one.offset is not None]
    return Later(
        reversed(waits), partial(_finish, context, request.acks, begun, _throttle_ms(limited))
    )


async def _verify(context: RequestContext, request: ProduceRequest) -> _Transaction | KafkaRefusal:
    """Check all partitions to which a transaction writes for the first time, together [C68]."""
    name = request.transactional_id or ""
    try:
        transactions = await transactions_for(context, name)
    except KafkaRefusal as refused:
        return refused
    written: dict[Holder, list[tuple[str, int]]] = {}
    for topic in request.topic_data:
        if refusal(context, Action.WRITE, topic.name) is None:
            for sent in topic.partition_data:
                # The batch gets the same refusal later, and the response reports it then.
                with suppress(BadBatch):
                    head = read_head(memoryview(sent.records or b""))
                    if head.attributes & TRANSACTIONAL:
                        who = Holder(name, head.producer_id, head.producer_epoch)
                        written.setdefault(who, []).append((topic.name, sent.index))
    answers = {}
    for who, partitions in written.items():
        for vcid, answer in (await transactions.verify(who, partitions)).items():
            answers[vcid, who.producer, who.epoch] = answer
    return _Transaction(name, answers)


def _transaction_of(
    txn: _Transaction | KafkaRefusal | None, vcid: int, head: BatchHead
) -> tuple[str, Verified | Refusal | None]:
    """Return the id of a transactional batch, and what its coordinator said. Raises: KafkaRefusal."""
    if txn is None:
        text = "a transactional batch in a request without a transactional id"
        raise KafkaRefusal(Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, text)
    if isinstance(txn, KafkaRefusal):
        raise KafkaRefusal(txn.reason, txn.message)
    return txn.name, txn.answers.get((vcid, head.producer_id, head.producer_epoch))


async def _limited(context: RequestContext, request: ProduceRequest) -> list[Partition]:
    """Return the partitions of the request that a quota may apply to."""
    found = []
    for topic in request.topic_data:
        if refusal(context, Action.WRITE, topic.name) is None:
            for sent in topic.partition_data:
                # The batch gets the same refusal later, and the response reports it then.
                with suppress(KafkaRefusal):
                    found.append(await context.partitions.open(topic.name, sent.index))
    return found


def _throttle_ms(partitions: list[Partition]) -> int:
    return min(max([one.throttle_ms() for one in partitions]), INT32_MAX) if partitions else 0


async def _wait_for_quotas(context: RequestContext, partitions: list[Partition]) -> None:
    """Stall the connection until the quotas have caught up with earlier batches.

    Kafka delays the next request instead, which a client can escape by reconnecting. The wait only
    gets shorter, so that other connections cannot starve this one.
    """
    left_ms = _throttle_ms(partitions)
    while left_ms > 0:
        await context.runtime.sleep_ms(min(left_ms, THROTTLE_STEP_MS))
        left_ms = min(left_ms - THROTTLE_STEP_MS, _throttle_ms(partitions))


async def _begin(
    context: RequestContext,
    one: _PendingBatch,
    sent: ProducePartition,
    txn: _Transaction | KafkaRefusal | None,
) -> None:
    try:
        data = sent.records or b""
        head = check(memoryview(data))
        partition = await _open(context, one, head)
        while partition.is_stalled:
            await context.runtime.sleep_ms(STALLED_STEP_MS)
        rules, newest_ms = partition.rules, head.newest_ms
        one.data, one.rules = data, rules
        _validate_topic_rules(context, rules, data)
        if rules.needs_keys and (keyless := await _records_without_keys(context, data)):
            one.record_errors = _record_errors(keyless, NEEDS_KEY)
            raise BadBatch(Defect.INVALID, NEEDS_KEY)
        if rules.has_append_time:
            one.append_time_ms = newest_ms = context.runtime.now_us() // 1000
            data = with_append_time(data, newest_ms)
        name = verified = None
        if head.attributes & TRANSACTIONAL:
            name, verified = _transaction_of(txn, partition.vcid, head)
        batch = NewBatch(
            data=data,
            count=head.count,
            newest_ms=newest_ms,
            producer_id=head.producer_id,
            producer_epoch=head.producer_epoch,
            sequence=head.sequence,
            transactional_id=name,
            verified=verified,
        )
        one.offset = partition.produce(batch, context.session.producers)
    except BadBatch as error:
        one.error, one.message = batch_error_of(error), str(error)
    except KafkaRefusal as error:
        one.error, one.message = error.reason, error.message


def _validate_topic_rules(context: RequestContext, rules: BatchRules, data: bytes) -> None:
    """Raise BadBatch or KafkaRefusal if a setting of the topic forbids this batch."""
    if len(data) > rules.max_bytes:
        text = f"a batch of {len(data)} bytes, and the topic's {MAX_BYTES} is {rules.max_bytes}"
        raise BadBatch(Defect.TOO_LARGE, text)
    if rules.before_max_ms is None or rules.has_append_time:
        return
    try:
        records = unpack(data)  # the header does not state the oldest time
    except Corrupt as error:
        raise BadBatch(Defect.INVALID, str(error)) from error
    oldest_ms = context.runtime.now_us() // 1000 - rules.before_max_ms
    if any(NO_TIME != record.time_ms < oldest_ms for record in records):
        text = f"a record is older than the topic's {BEFORE_MS} of {rules.before_max_ms} allows"
        raise KafkaRefusal(Error.INVALID_TIMESTAMP, text)


async def _records_without_keys(context: RequestContext, data: bytes) -> list[int]:
    """Return their indexes, or raise BadBatch if compaction could not read the batch."""
    found: list[int] = []
    try:
        for number, records in enumerate(OpenBatch(data).parse(), 1):
            found += [record.offset_delta for record in records if record.key is None]
            if len(found) >= RECORD_ERRORS_MAX_COUNT:
                break
            # A batch can have millions of records.
            if number % KEY_STEPS_A_TURN == 0:
                await context.runtime.sleep_ms(0)
    except Corrupt as error:
        raise BadBatch(Defect.INVALID, str(error)) from error
    return found


def _records_with_bad_times(context: RequestContext, rules: BatchRules, data: bytes) -> list[int]:
    """Return the indexes of the records for whose timestamps a batch was refused."""
    now_ms = context.runtime.now_us() // 1000
    oldest_ms = -inf if rules.before_max_ms is None else now_ms - rules.before_max_ms
    try:
        records = unpack(data) if read_head(data).count <= RECORD_ERRORS_MAX_COUNT else ()
    except Corrupt:
        return []
    return [
        index
        for index, record in enumerate(records)
        if NO_TIME != record.time_ms < oldest_ms or record.time_ms > now_ms + rules.after_max_ms
    ]


def _record_errors(indexes: Sequence[int], message: str | None) -> list[RecordError]:
    """Name the faulty records, so that clients do not blame the rest of their batch (KIP-467)."""
    return [
        RecordError(batch_index=index, batch_index_error_message=message)
        for index in indexes[:RECORD_ERRORS_MAX_COUNT]
    ]


async def _open(context: RequestContext, one: _PendingBatch, head: BatchHead) -> Partition:
    """Open the batch's partition for writing.

    If an earlier batch of the producer was refused because the partition was not served here yet,
    later ones are refused until it is retried. Otherwise they would overtake it (S2).

    Raises:
        KafkaRefusal: The partition cannot be opened, or an earlier batch must come first.
        HangUp: The client writes to too many partitions that are not served here.
    """
    early, key = context.session.early, (one.topic, one.index, head.producer_id)
    first = head.sequence
    if key in early:
        epoch, sequence, until_ms = early[key]
        if epoch == head.producer_epoch and context.runtime.monotonic_ms() < until_ms:
            first = sequence
    try:
        partition = await open_partition(context, Action.WRITE, one.topic, one.index)
    except KafkaRefusal:
        if head.producer_id >= 0 and is_name(one.topic):
            early[key] = head.producer_epoch, first, context.runtime.monotonic_ms() + EARLY_MS
        if len(early) > EARLY_MAX_COUNT:
            raise HangUp("it writes to too many partitions that are not served here") from None
        raise
    if comes_after(head.sequence, first):
        text = f"sequence {first} was refused temporarily and must be sent again first"
        raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, text)
    early.pop(key, None)
    return partition


def _finish(
    context: RequestContext, acks: int, begun: list[_PendingBatch], throttle_ms: int
) -> ProduceResponse | Silence:
    topics: dict[str, list[ProducePartitionResponse]] = {}
    for one in begun:
        topics.setdefault(one.topic, []).append(_finish_one(context, one))
        if one.error:
            context.warn(one.topic, one.error, one.message or "")
    if acks == 0:
        failed = [one for one in begun if one.error]
        # With acks=0, closing the connection is the only way to report an error.
        if failed:
            raise HangUp(f"a batch for {failed[0].topic!r} was refused: {failed[0].message}")
        return Silence()
    responses = [
        ProduceTopicResponse(name=name, partition_responses=partitions)
        for name, partitions in topics.items()
    ]
    return ProduceResponse(responses=responses, throttle_time_ms=throttle_ms)


def _finish_one(context: RequestContext, one: _PendingBatch) -> ProducePartitionResponse:
    if one.offset is not None:
        try:
            return ProducePartitionResponse(
                index=one.index,
                base_offset=one.offset.result(),
                log_append_time_ms=one.append_time_ms,
            )
        except KafkaRefusal as error:
            one.error, one.message = error.reason, error.message
    if one.error is Error.INVALID_TIMESTAMP and one.rules is not None:
        indexes = _records_with_bad_times(context, one.rules, one.data)
        one.record_errors = _record_errors(indexes, one.message)
    return ProducePartitionResponse(
        index=one.index,
        error_code=one.error,
        error_message=one.message,
        record_errors=one.record_errors,
    )
