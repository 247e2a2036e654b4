"""The messages of the APIs that write, read, find and delete records.

These are Produce, Fetch, ListOffsets, OffsetForLeaderEpoch, InitProducerId and DeleteRecords.
"""

from collections.abc import Sequence
from typing import Annotated

from woodpecker.kafka.wire.tables import (
    NO_UUID,
    STAYS_ENCODED,
    Blob,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    Parts,
    Text,
    Uuid,
    message,
    since,
)

READ_COMMITTED = 1  # an isolation level of Fetch and ListOffsets


@message
class ProducePartition:
    index: Int32
    records: Blob | None


@message
class ProduceTopic:
    name: Text = since(0, default="", until=12)
    topic_id: Uuid = since(13, default=NO_UUID)
    partition_data: Sequence[ProducePartition]


@message
class ProduceRequest:
    transactional_id: Text | None = None
    acks: Int16
    timeout_ms: Int32
    topic_data: Sequence[ProduceTopic]


@message
class RecordError:
    batch_index: Int32
    batch_index_error_message: Text | None = None


@message
class ProducePartitionResponse:
    index: Int32
    error_code: Int16 = 0
    base_offset: Int64 = -1
    log_append_time_ms: Int64 = -1  # -1 means that the producer's timestamps apply
    log_start_offset: Int64 = since(5, default=-1)
    record_errors: Sequence[RecordError] = since(8, default=())
    error_message: Text | None = since(8, default=None)


@message
class ProduceTopicResponse:
    name: Text = since(0, default="", until=12)
    topic_id: Uuid = since(13, default=NO_UUID)
    partition_responses: Sequence[ProducePartitionResponse]


@message
class ProduceResponse:
    responses: Sequence[ProduceTopicResponse]
    throttle_time_ms: Int32 = 0


@message
class FetchPartition:
    partition: Int32
    current_leader_epoch: Int32 = since(9, default=-1)
    fetch_offset: Int64
    last_fetched_epoch: Int32 = since(12, default=-1)
    log_start_offset: Int64 = since(5, default=-1)
    partition_max_bytes: Int32


@message
class FetchTopic:
    topic: Text = since(0, default="", until=12)
    topic_id: Uuid = since(13, default=NO_UUID)
    partitions: Annotated[Sequence[FetchPartition], STAYS_ENCODED]


@message
class ForgottenTopic:
    topic: Text = since(0, default="", until=12)
    topic_id: Uuid = since(13, default=NO_UUID)
    partitions: Sequence[Int32]


@message
class FetchRequest:
    replica_id: Int32 = since(0, default=-1, until=14)
    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32 = 0x7FFFFFFF
    isolation_level: Int8 = 0
    session_id: Int32 = since(7, default=0)
    session_epoch: Int32 = since(7, default=-1)
    topics: Annotated[Sequence[FetchTopic], STAYS_ENCODED]
    forgotten_topics_data: Sequence[ForgottenTopic] = since(7, default=())
    rack_id: Text = since(11, default="")


@message
class AbortedTransaction:
    producer_id: Int64
    first_offset: Int64


@message
class FetchPartitionResponse:
    partition_index: Int32
    error_code: Int16 = 0
    high_watermark: Int64 = -1
    last_stable_offset: Int64 = -1
    log_start_offset: Int64 = since(5, default=-1)
    aborted_transactions: Sequence[AbortedTransaction] | None = None
    preferred_read_replica: Int32 = since(11, default=-1)
    records: Parts = ()  # whole batches


@message
class FetchTopicResponse:
    topic: Text = since(0, default="", until=12)
    topic_id: Uuid = since(13, default=NO_UUID)
    partitions: Annotated[Sequence[FetchPartitionResponse], STAYS_ENCODED]


@message
class FetchResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = since(7, default=0)
    session_id: Int32 = since(7, default=0)
    responses: Annotated[Sequence[FetchTopicResponse], STAYS_ENCODED]


@message
class ListOffsetsPartition:
    partition_index: Int32
    current_leader_epoch: Int32 = since(4, default=-1)
    timestamp: Int64
    max_num_offsets: Int32 = since(0, default=1, until=0)


@message
class ListOffsetsTopic:
    name: Text
    partitions: Sequence[ListOffsetsPartition]


@message
class ListOffsetsRequest:
    replica_id: Int32 = -1
    isolation_level: Int8 = since(2, default=0)
    topics: Sequence[ListOffsetsTopic]
    timeout_ms: Int32 = since(10, default=0)  # for lookups in tiered storage


@message
class ListOffsetsPartitionResponse:
    partition_index: Int32
    error_code: Int16 = 0
    old_style_offsets: Sequence[Int64] = since(0, default=(), until=0)
    timestamp: Int64 = since(1, default=-1)
    offset: Int64 = since(1, default=-1)
    leader_epoch: Int32 = since(4, default=-1)


@message
class ListOffsetsTopicResponse:
    name: Text
    partitions: Sequence[ListOffsetsPartitionResponse]


@message
class ListOffsetsResponse:
    throttle_time_ms: Int32 = since(2, default=0)
    topics: Sequence[ListOffsetsTopicResponse]


@message
class LeaderEpochPartition:
    partition: Int32
    current_leader_epoch: Int32 = since(2, default=-1)
    leader_epoch: Int32


@message
class LeaderEpochTopic:
    topic: Text
    partitions: Sequence[LeaderEpochPartition]


@message
class LeaderEpochRequest:
    replica_id: Int32 = since(3, default=-2)
    topics: Sequence[LeaderEpochTopic]


@message
class EpochEndOffset:
    error_code: Int16 = 0
    partition: Int32
    leader_epoch: Int32 = since(1, default=-1)
    end_offset: Int64 = -1


@message
class LeaderEpochTopicResponse:
    topic: Text
    partitions: Sequence[EpochEndOffset]


@message
class LeaderEpochResponse:
    throttle_time_ms: Int32 = since(2, default=0)
    topics: Sequence[LeaderEpochTopicResponse]


@message
class InitProducerIdRequest:
    transactional_id: Text | None = None
    transaction_timeout_ms: Int32
    producer_id: Int64 = since(3, default=-1)
    producer_epoch: Int16 = since(3, default=-1)
    enable2_pc: Bool = since(6, default=False)
    keep_prepared_txn: Bool = since(6, default=False)


@message
class InitProducerIdResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    ongoing_txn_producer_id: Int64 = since(6, default=-1)
    ongoing_txn_producer_epoch: Int16 = since(6, default=-1)


@message
class DeleteRecordsPartition:
    partition_index: Int32
    offset: Int64


@message
class DeleteRecordsTopic:
    name: Text
    partitions: Sequence[DeleteRecordsPartition]


@message
class DeleteRecordsRequest:
    topics: Sequence[DeleteRecordsTopic]
    timeout_ms: Int32


@message
class DeleteRecordsPartitionResponse:
    partition_index: Int32
    low_watermark: Int64 = -1
    error_code: Int16 = 0


@message
class DeleteRecordsTopicResponse:
    name: Text
    partitions: Sequence[DeleteRecordsPartitionResponse]


@message
class DeleteRecordsResponse:
    throttle_time_ms: Int32 = 0
    topics: Sequence[DeleteRecordsTopicResponse]
