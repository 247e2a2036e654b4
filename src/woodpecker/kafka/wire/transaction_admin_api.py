"""The messages of ListTransactions, DescribeTransactions, DescribeProducers and WriteTxnMarkers."""

from collections.abc import Sequence
from typing import Annotated

from woodpecker.kafka.wire.tables import (
    STAYS_ENCODED,
    Bool,
    Int16,
    Int32,
    Int64,
    Text,
    message,
    since,
)

LIST_TRANSACTIONS = 66
# Kafka's names for the states of a transactional id. The last two never occur here.
EMPTY, ONGOING = "Empty", "Ongoing"
PREPARE_COMMIT, PREPARE_ABORT = "PrepareCommit", "PrepareAbort"
COMPLETE_COMMIT, COMPLETE_ABORT = "CompleteCommit", "CompleteAbort"
UNFINISHED = (ONGOING, PREPARE_COMMIT, PREPARE_ABORT)
STATES = (EMPTY, *UNFINISHED, COMPLETE_COMMIT, COMPLETE_ABORT, "Dead", "PrepareEpochFence")


@message
class ListTransactionsRequest:
    state_filters: Sequence[Text] = ()
    producer_id_filters: Sequence[Int64] = ()
    duration_filter: Int64 = since(1, default=-1)
    transactional_id_pattern: Text | None = since(2, default=None)


@message
class ListedTransaction:
    transactional_id: Text
    producer_id: Int64
    transaction_state: Text


@message
class ListTransactionsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    unknown_state_filters: Sequence[Text] = ()
    transaction_states: Sequence[ListedTransaction] = ()


@message
class DescribeTransactionsRequest:
    transactional_ids: Sequence[Text]


@message
class TransactionTopic:
    topic: Text
    partitions: Sequence[Int32]


@message
class DescribedTransaction:
    error_code: Int16 = 0
    transactional_id: Text
    transaction_state: Text = ""
    transaction_timeout_ms: Int32 = 0
    transaction_start_time_ms: Int64 = -1
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    topics: Sequence[TransactionTopic] = ()


@message
class DescribeTransactionsResponse:
    throttle_time_ms: Int32 = 0
    transaction_states: Sequence[DescribedTransaction]


@message
class ProducersTopic:
    name: Text
    partition_indexes: Sequence[Int32]


@message
class DescribeProducersRequest:
    topics: Sequence[ProducersTopic]


@message
class ActiveProducer:
    producer_id: Int64
    producer_epoch: Int32
    last_sequence: Int32
    last_timestamp: Int64
    coordinator_epoch: Int32 = -1
    current_txn_start_offset: Int64 = -1


@message
class ProducersPartitionResponse:
    partition_index: Int32
    error_code: Int16 = 0
    error_message: Text | None = None
    active_producers: Annotated[Sequence[ActiveProducer], STAYS_ENCODED] = ()


@message
class ProducersTopicResponse:
    name: Text
    partitions: Sequence[ProducersPartitionResponse]


@message
class DescribeProducersResponse:
    throttle_time_ms: Int32 = 0
    topics: Sequence[ProducersTopicResponse]


@message
class TxnMarker:
    producer_id: Int64
    producer_epoch: Int16
    transaction_result: Bool = False
    topics: Sequence[ProducersTopic]
    coordinator_epoch: Int32 = -1


@message
class WriteTxnMarkersRequest:
    markers: Sequence[TxnMarker]


@message
class MarkedPartition:
    partition_index: Int32
    error_code: Int16 = 0


@message
class MarkedTopic:
    name: Text
    partitions: Sequence[MarkedPartition]


@message
class MarkerResult:
    producer_id: Int64
    topics: Sequence[MarkedTopic]


@message
class WriteTxnMarkersResponse:
    markers: Sequence[MarkerResult]
