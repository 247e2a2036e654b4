"""The messages with which producers run transactions. InitProducerId is in ``records_api.py``."""

from collections.abc import Sequence

from woodpecker.kafka.wire.groups_api import TopicErrors
from woodpecker.kafka.wire.tables import Bool, Int16, Int32, Int64, Text, message, since


@message
class AddedTopic:
    name: Text
    partitions: Sequence[Int32]


@message
class AddedTransaction:
    transactional_id: Text
    producer_id: Int64
    producer_epoch: Int16
    verify_only: Bool = False
    topics: Sequence[AddedTopic]


@message
class AddPartitionsToTxnRequest:
    transactions: Sequence[AddedTransaction] = since(4, default=())
    v3_and_below_transactional_id: Text = since(0, default="", until=3)
    v3_and_below_producer_id: Int64 = since(0, default=-1, until=3)
    v3_and_below_producer_epoch: Int16 = since(0, default=-1, until=3)
    v3_and_below_topics: Sequence[AddedTopic] = since(0, default=(), until=3)


@message
class AddedPartitionResult:
    partition_index: Int32
    partition_error_code: Int16 = 0


@message
class AddedTopicResult:
    name: Text
    results_by_partition: Sequence[AddedPartitionResult]


@message
class AddedTransactionResult:
    transactional_id: Text
    topic_results: Sequence[AddedTopicResult]


@message
class AddPartitionsToTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = since(4, default=0)
    results_by_transaction: Sequence[AddedTransactionResult] = since(4, default=())
    results_by_topic_v3_and_below: Sequence[AddedTopicResult] = since(0, default=(), until=3)


@message
class AddOffsetsToTxnRequest:
    transactional_id: Text
    producer_id: Int64
    producer_epoch: Int16
    group_id: Text


@message
class AddOffsetsToTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0


@message
class EndTxnRequest:
    transactional_id: Text
    producer_id: Int64
    producer_epoch: Int16
    committed: Bool


@message
class EndTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    # A client takes any other values for a new epoch, and starts its sequences again.
    producer_id: Int64 = since(5, default=-1)
    producer_epoch: Int16 = since(5, default=-1)


@message
class TxnCommittedPartition:
    partition_index: Int32
    committed_offset: Int64
    committed_leader_epoch: Int32 = since(2, default=-1)
    committed_metadata: Text | None = None


@message
class TxnCommittedTopic:
    name: Text
    partitions: Sequence[TxnCommittedPartition]


@message
class TxnOffsetCommitRequest:
    transactional_id: Text
    group_id: Text
    producer_id: Int64
    producer_epoch: Int16
    generation_id: Int32 = since(3, default=-1)
    member_id: Text = since(3, default="")
    group_instance_id: Text | None = since(3, default=None)
    topics: Sequence[TxnCommittedTopic]


@message
class TxnOffsetCommitResponse:
    throttle_time_ms: Int32 = 0
    topics: Sequence[TopicErrors]
