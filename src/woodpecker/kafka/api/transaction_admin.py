"""Handles ListTransactions, DescribeTransactions, DescribeProducers and WriteTxnMarkers.

A user sees and aborts the transactions of the transactional ids that they may use.
"""

from collections.abc import Generator, Sequence
from functools import partial
from typing import cast

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.kafka.api.login import check, note, refusal
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.api.transactions import transactions_for
from woodpecker.kafka.backend.transactions import ProducerState
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.group_coordinator.topic_matching import matcher
from woodpecker.kafka.wire import transaction_admin_api as wire
from woodpecker.kafka.wire.encoded import Encoded
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.tables import Part, writer
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId

AT_ONCE = 64  # partitions that share a proof of ownership
PRODUCERS_A_STEP = 1_000
# The states by phase, and by whether the outcome is a commit.
_STATES = {
    Phase.EMPTY: (wire.EMPTY, wire.EMPTY),
    Phase.OPEN: (wire.ONGOING, wire.ONGOING),
    Phase.ENDING: (wire.PREPARE_ABORT, wire.PREPARE_COMMIT),
    Phase.ENDED: (wire.COMPLETE_ABORT, wire.COMPLETE_COMMIT),
}


def _state_of(row: TransactionalId) -> str:
    return _STATES[row.phase][row.is_commit]


async def list_transactions(
    context: RequestContext, request: wire.ListTransactionsRequest
) -> wire.ListTransactionsResponse:
    """List the transactional ids that this member coordinates and that pass the filters."""
    pattern = request.transactional_id_pattern
    try:
        matches = matcher(pattern) if pattern else None
        before = await context.transactions.rows()
        await context.groups.wait_for_coordinators()
        rows = {**before, **await context.transactions.rows()}
    except KafkaRefusal as refused:
        # Clients repeat this request only after this error, and not after NOT_COORDINATOR.
        error = group_error_of(refused)
        is_passing = error in (Error.NOT_COORDINATOR, Error.COORDINATOR_NOT_AVAILABLE)
        error = Error.COORDINATOR_LOAD_IN_PROGRESS if is_passing else error
        return wire.ListTransactionsResponse(error_code=error)
    states, producers = set(request.state_filters), set(request.producer_id_filters)
    begun_us = context.runtime.now_us() - 1000 * request.duration_filter
    listed = [
        wire.ListedTransaction(
            transactional_id=name, producer_id=row.producer, transaction_state=_state_of(row)
        )
        for name, row in rows.items()
        if (not states or _state_of(row) in states)
        and (not producers or row.producer in producers)
        and (request.duration_filter < 0 or (row.is_unfinished and row.number < begun_us))
        and (matches is None or matches(name))
        and refusal(context, Action.SEE_TRANSACTIONAL_ID, name) is None
    ]
    unknown = sorted(states.difference(wire.STATES))
    return wire.ListTransactionsResponse(unknown_state_filters=unknown, transaction_states=listed)


async def describe_transactions(
    context: RequestContext, request: wire.DescribeTransactionsRequest
) -> wire.DescribeTransactionsResponse:
    """Describe each transactional id and its newest transaction."""
    found: dict[str, TransactionalId | KafkaRefusal | None] = {}
    allowed = []
    for name in dict.fromkeys(request.transactional_ids):
        try:
            await transactions_for(context, name, Action.SEE_TRANSACTIONAL_ID)
        except KafkaRefusal as refused:
            found[name] = refused
        else:
            allowed.append(name)
    if allowed:
        found |= await context.transactions.find(allowed)
    return wire.DescribeTransactionsResponse(
        transaction_states=[_described(context, name, row) for name, row in found.items()]
    )


def _described(
    context: RequestContext, name: str, row: TransactionalId | KafkaRefusal | None
) -> wire.DescribedTransaction:
    if not isinstance(row, TransactionalId):
        error = Error.TRANSACTIONAL_ID_NOT_FOUND if row is None else group_error_of(row)
        return wire.DescribedTransaction(transactional_id=name, error_code=error)
    topics: dict[str, list[int]] = {}
    for participant in row.participants:
        # A native channel can have a colon in its name without being a partition.
        topic = possible_topic(participant.name) or participant.name
        if participant.vcid and refusal(context, Action.SEE, topic) is None:
            index = int(participant.name[len(topic) + 1 :] or 0)
            topics.setdefault(topic, []).append(index)
    return wire.DescribedTransaction(
        transactional_id=name,
        transaction_state=_state_of(row),
        transaction_timeout_ms=row.timeout_ms,
        transaction_start_time_ms=-1 if row.phase is Phase.EMPTY else row.number // 1000,
        producer_id=row.producer,
        producer_epoch=row.epoch,
        topics=[
            wire.TransactionTopic(topic=topic, partitions=sorted(set(indexes)))
            for topic, indexes in sorted(topics.items())
        ],
    )


async def describe_producers(
    context: RequestContext, request: wire.DescribeProducersRequest
) -> wire.DescribeProducersResponse:
    """Describe the idempotent and transactional producers of each partition."""
    found: dict[tuple[str, int], Sequence[ProducerState] | KafkaRefusal] = {}
    # A partition that is named twice is described once, so the response stays bounded.
    asked: dict[str, dict[int, None]] = {}
    for topic in request.topics:
        asked.setdefault(topic.name, {}).update(dict.fromkeys(topic.partition_indexes))
    allowed = []
    for name, indexes in asked.items():
        keys = [(name, index) for index in indexes]
        try:
            check(context, Action.READ, name)
        except KafkaRefusal as refused:
            found |= dict.fromkeys(keys, refused)
        else:
            allowed += keys
    if allowed:
        found |= await context.transactions.producers(allowed)
    topics, budget = [], WorkBudget(context.scheduler)
    for name, indexes in asked.items():
        partitions = [await budget.run(_producers(found.pop((name, at)), at)) for at in indexes]
        topics.append(wire.ProducersTopicResponse(name=name, partitions=partitions))
    return wire.DescribeProducersResponse(topics=topics)


def _producers(
    states: Sequence[ProducerState] | KafkaRefusal, index: int
) -> Generator[int, None, wire.ProducersPartitionResponse]:
    """Encode a partition's producers in steps, because there may be a million."""
    if isinstance(states, KafkaRefusal):
        return wire.ProducersPartitionResponse(
            partition_index=index, error_code=states.reason, error_message=states.message
        )
    write, encoded = writer(wire.ActiveProducer, 0, is_flexible=True), []
    for first in range(0, len(states), PRODUCERS_A_STEP):
        parts: list[Part] = []
        for state in (some := states[first : first + PRODUCERS_A_STEP]):
            producer = wire.ActiveProducer(
                producer_id=state.producer,
                producer_epoch=state.epoch,
                last_sequence=state.last_sequence,
                last_timestamp=state.last_ms,
                current_txn_start_offset=state.open_offset,
            )
            write(parts, producer)
        encoded.append(b"".join(parts))
        yield len(some)
    producers = cast("Sequence[wire.ActiveProducer]", Encoded(len(states), encoded))
    return wire.ProducersPartitionResponse(partition_index=index, active_producers=producers)


async def write_markers(
    context: RequestContext, request: wire.WriteTxnMarkersRequest
) -> wire.WriteTxnMarkersResponse:
    """Abort transactions for ``kafka-transactions abort``.

    Kafka would abort only in the named partition, which can tear a transaction apart. Here its
    coordinator aborts all of it.
    """
    markers = []
    for marker in request.markers:
        topics = []
        for topic in marker.topics:
            indexes = topic.partition_indexes
            errors = await in_pool(partial(_abort, context, marker, topic.name), indexes, AT_ONCE)
            partitions = [
                wire.MarkedPartition(partition_index=index, error_code=error)
                for index, error in zip(indexes, errors, strict=True)
            ]
            topics.append(wire.MarkedTopic(name=topic.name, partitions=partitions))
        markers.append(wire.MarkerResult(producer_id=marker.producer_id, topics=topics))
    return wire.WriteTxnMarkersResponse(markers=markers)


async def _abort(context: RequestContext, marker: wire.TxnMarker, topic: str, index: int) -> Error:
    def guard(transactional_id: str) -> None:
        if found := refusal(context, Action.USE_TRANSACTIONAL_ID, transactional_id):
            note(context, "abort transaction", transactional_id, refused=found.message)
            text = "aborting needs the permission to write to the transactional id"
            raise KafkaRefusal(Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, text)
        check(context, Action.ABORT_TRANSACTION, transactional_id)

    try:
        check(context, Action.WRITE, topic)
        if marker.transaction_result:
            raise KafkaRefusal(Error.INVALID_REQUEST, "only its producer can commit a transaction")
        producer = marker.producer_id, marker.producer_epoch
        name = await context.transactions.abort_in(topic, index, producer, guard)
    except KafkaRefusal as refused:
        context.warn(topic, refused.reason, refused.message)
        return refused.reason
    note(context, "abort transaction", name)
    return Error.NONE
