"""Handles InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, EndTxn and TxnOffsetCommit.

Every version follows the first protocol for transactions, because the second (KIP-890) is not
advertised as a feature. A producer adds its partitions and groups itself, and keeps its epoch.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from woodpecker.base.runtime.waves import in_waves
from woodpecker.kafka.api.commits import offsets_to_commit, topic_errors
from woodpecker.kafka.api.group_access import check_newcomer
from woodpecker.kafka.api.group_owners import check_owner
from woodpecker.kafka.api.login import check, check_group, note, permissions_of
from woodpecker.kafka.api.refusals import group_error_of
from woodpecker.kafka.backend.transactions import LedTransactions
from woodpecker.kafka.connection.connection import HangUp
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire import transactions_api as wire
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.records_api import InitProducerIdRequest, InitProducerIdResponse
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.txn.coordinator import (
    ID_MAX_BYTES,
    TIMEOUT_MAX_MS,
    Holder,
)
from woodpecker.streaming.core.txn.records import Participant

# From these versions on, a client knows the error PRODUCER_FENCED.
INIT_FENCED_VERSION, FENCED_VERSION = 4, 2
MANY_TRANSACTIONS_VERSION = 4  # of AddPartitionsToTxn
LOCATED_AT_ONCE = 32
# A group's name shares a record with a transactional id and 32 KiB of offsets.
GROUP_MAX_BYTES = 16 << 10
_RETRIED = (
    Error.NOT_COORDINATOR,
    Error.COORDINATOR_NOT_AVAILABLE,
    Error.COORDINATOR_LOAD_IN_PROGRESS,
    Error.CONCURRENT_TRANSACTIONS,
)


async def transactions_for(
    context: RequestContext, transactional_id: str, action: Action = Action.USE_TRANSACTIONAL_ID
) -> LedTransactions:
    """Return the back end, if the client may use this transactional id. Raises: KafkaRefusal.

    A grant to write to a topic also covers the id of the same name, so one grant on a prefix covers
    the topics of an application and the ids that it derives.
    """
    check(context, action, transactional_id)
    if not 0 < len(transactional_id.encode()) <= ID_MAX_BYTES:
        raise KafkaRefusal(
            Error.INVALID_REQUEST, f"a transactional id has 1 to {ID_MAX_BYTES} bytes"
        )
    return context.transactions


def txn_error_of(
    context: RequestContext, name: str, refused: KafkaRefusal, fenced_version: int | None = None
) -> Error:
    """Return a coordinator's error code for a refusal, and log it unless the client will retry."""
    error = group_error_of(refused)
    if error is Error.NOT_ENOUGH_REPLICAS:
        error = Error.COORDINATOR_LOAD_IN_PROGRESS
    is_known = fenced_version is not None and context.session.version >= fenced_version
    if error is Error.INVALID_PRODUCER_EPOCH and is_known:
        error = Error.PRODUCER_FENCED
    if error not in _RETRIED:
        now_ms, subject = context.runtime.monotonic_ms(), f"transactional id {name[:300]!r}"
        context.limit_log.write_any(now_ms, context.session, subject, error, refused.message)
    return error


def _check_connection(context: RequestContext, who: Holder, group: str = "") -> None:
    if not context.connection_order.admit(who, context.session.number, group):
        raise HangUp(f"the producer of {who.transactional_id!r} has moved to a newer connection")


def _check_group(context: RequestContext, group: str) -> None:
    if not 0 < len(group.encode()) <= GROUP_MAX_BYTES:
        text = f"a group in a transaction needs a name of 1 to {GROUP_MAX_BYTES} bytes"
        raise KafkaRefusal(Error.INVALID_GROUP_ID, text)
    check_group(context, group)


async def init_producer_id(
    context: RequestContext, request: InitProducerIdRequest
) -> InitProducerIdResponse:
    """Issue a producer id and an epoch.

    Without a transactional id, the producer id is 63 random bits and nothing is stored.
    """
    name, timeout_ms = request.transactional_id, request.transaction_timeout_ms
    if name is None:
        if not permissions_of(context).may_get_producer_id:
            note(context, "get a producer id", "", refused="no ACL allows writing to any topic")
            return InitProducerIdResponse(error_code=Error.CLUSTER_AUTHORIZATION_FAILED)
        producer = int(context.runtime.token()[:16], 16) >> 1
        return InitProducerIdResponse(producer_id=producer, producer_epoch=0)
    who = Holder(name, request.producer_id, request.producer_epoch)
    try:
        transactions = await transactions_for(context, name)
        if request.enable2_pc or request.keep_prepared_txn:
            # Kafka gives these errors while two-phase commit is turned off.
            denied = Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            text = "two-phase commit is not supported: use ordinary transactions"
            raise KafkaRefusal(denied if request.enable2_pc else Error.UNSUPPORTED_VERSION, text)
        if (who.producer < 0) != (who.epoch < 0):
            raise KafkaRefusal(
                Error.INVALID_REQUEST, "give both a producer id and an epoch, or neither"
            )
        if not 0 < timeout_ms <= TIMEOUT_MAX_MS:
            text = f"transaction.timeout.ms is {timeout_ms}; the allowed range is 1 to {TIMEOUT_MAX_MS}"
            raise KafkaRefusal(Error.INVALID_TRANSACTION_TIMEOUT, text)
        producer, epoch = await transactions.init_producer(who, timeout_ms)
    except KafkaRefusal as refused:
        error = txn_error_of(context, name, refused, INIT_FENCED_VERSION)
        return InitProducerIdResponse(error_code=error)
    context.session.has_new_producer |= who.producer < 0
    return InitProducerIdResponse(producer_id=producer, producer_epoch=epoch)


async def add_partitions(
    context: RequestContext, request: wire.AddPartitionsToTxnRequest
) -> wire.AddPartitionsToTxnResponse:
    """Add partitions to one transaction, or to each of several."""
    if context.session.version < MANY_TRANSACTIONS_VERSION:
        name, topics = request.v3_and_below_transactional_id, request.v3_and_below_topics
        who = Holder(name, request.v3_and_below_producer_id, request.v3_and_below_producer_epoch)
        added = await _add_partitions(context, who, topics)
        return wire.AddPartitionsToTxnResponse(results_by_topic_v3_and_below=added)
    # Only Kafka's own brokers verify, and Kafka gives this error to anybody else.
    if any(transaction.verify_only for transaction in request.transactions):
        return wire.AddPartitionsToTxnResponse(error_code=Error.CLUSTER_AUTHORIZATION_FAILED)
    results = []
    for transaction in request.transactions:
        name = transaction.transactional_id
        who = Holder(name, transaction.producer_id, transaction.producer_epoch)
        added = await _add_partitions(context, who, transaction.topics)
        results.append(wire.AddedTransactionResult(transactional_id=name, topic_results=added))
    return wire.AddPartitionsToTxnResponse(results_by_transaction=results)


async def _add_partitions(
    context: RequestContext, who: Holder, topics: Sequence[wire.AddedTopic]
) -> list[wire.AddedTopicResult]:
    """Add partitions to a transaction. If one of them is refused, none is added."""
    name = who.transactional_id
    keys = list(
        dict.fromkeys((topic.name, index) for topic in topics for index in topic.partitions)
    )
    errors: dict[tuple[str, int], Error] = {}
    try:
        transactions = await transactions_for(context, name)
        found = await in_waves(partial(_locate, context, transactions), keys, LOCATED_AT_ONCE)
        errors = {
            key: outcome
            for key, outcome in zip(keys, found, strict=True)
            if isinstance(outcome, Error)
        }
        error = Error.OPERATION_NOT_ATTEMPTED if errors else Error.NONE
        if keys and not errors:
            participants = [outcome for outcome in found if isinstance(outcome, Participant)]
            await transactions.add(who, participants, partial(_check_connection, context, who))
    except KafkaRefusal as refused:
        error = txn_error_of(context, name, refused, FENCED_VERSION)
    return [
        wire.AddedTopicResult(
            name=topic.name,
            results_by_partition=[
                wire.AddedPartitionResult(
                    partition_index=index,
                    partition_error_code=errors.get((topic.name, index), error),
                )
                for index in topic.partitions
            ],
        )
        for topic in topics
    ]


async def _locate(
    context: RequestContext, transactions: LedTransactions, key: tuple[str, int]
) -> Participant | Error:
    """Return the partition as a participant, or why it cannot be one."""
    try:
        check(context, Action.WRITE, key[0])
        return await transactions.locate(*key)
    except KafkaRefusal as refused:
        if refused.reason is Error.INVALID_TOPIC_EXCEPTION:
            return Error.UNKNOWN_TOPIC_OR_PARTITION
        is_denied = refused.reason is Error.TOPIC_AUTHORIZATION_FAILED
        return refused.reason if is_denied else group_error_of(refused)


async def add_offsets(
    context: RequestContext, request: wire.AddOffsetsToTxnRequest
) -> wire.AddOffsetsToTxnResponse:
    """Add a consumer group to a transaction."""
    who = Holder(request.transactional_id, request.producer_id, request.producer_epoch)
    try:
        transactions = await transactions_for(context, who.transactional_id)
        _check_group(context, request.group_id)
        group = await transactions.locate_group(request.group_id)
        await transactions.add(who, [group], partial(_check_connection, context, who))
    except KafkaRefusal as refused:
        error = txn_error_of(context, who.transactional_id, refused, FENCED_VERSION)
        return wire.AddOffsetsToTxnResponse(error_code=error)
    context.session.has_added_offsets = True
    return wire.AddOffsetsToTxnResponse()


async def end(context: RequestContext, request: wire.EndTxnRequest) -> wire.EndTxnResponse:
    """Commit or abort a transaction."""
    context.session.has_added_offsets = False
    who = Holder(request.transactional_id, request.producer_id, request.producer_epoch)
    try:
        transactions = await transactions_for(context, who.transactional_id)
        guard = partial(_check_connection, context, who)
        await transactions.end(who, guard, is_commit=request.committed)
    except KafkaRefusal as refused:
        error = txn_error_of(context, who.transactional_id, refused, FENCED_VERSION)
        return wire.EndTxnResponse(error_code=error)
    return wire.EndTxnResponse()


async def commit_offsets(
    context: RequestContext, request: wire.TxnOffsetCommitRequest
) -> wire.TxnOffsetCommitResponse:
    """Handle TxnOffsetCommit. The offsets take effect when the transaction commits [C75]."""
    errors: Mapping[tuple[str, int], Error] = {}
    try:
        transactions = await transactions_for(context, request.transactional_id)
        _check_group(context, request.group_id)
        offsets, errors, _ = await offsets_to_commit(context, request.topics, request.generation_id)
        # This commit needs no member, and an offset in the user's own topic would unhide the group.
        await check_newcomer(context, request.group_id, request.member_id)
        error = await _commit(context, transactions, request, offsets) if offsets else Error.NONE
    except KafkaRefusal as refused:
        error = txn_error_of(context, request.transactional_id, refused)
    return wire.TxnOffsetCommitResponse(topics=topic_errors(request.topics, errors, error))


class _NotMember(Exception):
    """Carries the error code with which the group refuses a commit."""


async def _commit(
    context: RequestContext,
    transactions: LedTransactions,
    request: wire.TxnOffsetCommitRequest,
    offsets: Mapping[int, Committed],
) -> Error:
    """Write the offsets if the member may commit, and return the error code. Raises: KafkaRefusal."""
    who = Holder(request.transactional_id, request.producer_id, request.producer_epoch)
    group, instance = request.group_id, request.group_instance_id or ""

    def guard() -> None:
        _check_connection(context, who, group)
        error = context.coordinator.find(group).may_commit(
            request.member_id, instance, request.generation_id, is_transactional=True
        )
        # The offsets are sequenced before anything is awaited, so no later request overtakes them.
        context.session.free_connection()
        check_owner(context, Action.USE_GROUP, group, claims=not error)
        if error:
            raise _NotMember(error)

    # A replaced leader does not know which members its successor has admitted [C7].
    log = context.coordinator.find(group).log
    try:
        await transactions.commit_offsets(who, group, offsets, guard)
    except _NotMember as refused:
        await log.prove()
        return Error(refused.args[0])
    return Error.NONE
