"""The messages with which the members of a share group fetch and acknowledge (KIP-932)."""

from collections.abc import Sequence
from dataclasses import field

from woodpecker.kafka.wire.tables import (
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

OPEN, CLOSE = 0, -1  # the epochs with which a share session begins and ends
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)  # the types of acknowledgements
BATCH_OPTIMIZED, RECORD_LIMIT = 0, 1  # whether a response may exceed ``max_records``


@message
class AcknowledgementBatch:
    """Has either one type for all its offsets, or one for each."""

    first_offset: Int64
    last_offset: Int64
    acknowledge_types: Sequence[Int8]


@message
class SharePartition:
    partition_index: Int32
    acknowledgement_batches: Sequence[AcknowledgementBatch] = ()


@message
class ShareTopic:
    topic_id: Uuid
    partitions: Sequence[SharePartition]


@message
class ForgottenShareTopic:
    topic_id: Uuid
    partitions: Sequence[Int32]


@message
class ShareFetchRequest:
    group_id: Text | None
    member_id: Text | None
    share_session_epoch: Int32
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 1
    max_bytes: Int32 = 0x7FFFFFFF
    max_records: Int32 = 500
    batch_size: Int32 = 500
    share_acquire_mode: Int8 = since(2, default=BATCH_OPTIMIZED)
    is_renew_ack: Bool = since(2, default=False)
    topics: Sequence[ShareTopic] = ()
    forgotten_topics_data: Sequence[ForgottenShareTopic] = ()


@message
class CurrentLeader:
    """Is always unknown, so that clients ask for metadata."""

    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class NodeEndpoint:
    node_id: Int32
    host: Text
    port: Int32
    rack: Text | None = None


@message
class AcquiredRecords:
    first_offset: Int64
    last_offset: Int64
    delivery_count: Int16


@message
class FetchedSharePartition:
    partition_index: Int32
    error_code: Int16 = 0
    error_message: Text | None = None
    acknowledge_error_code: Int16 = 0
    acknowledge_error_message: Text | None = None
    current_leader: CurrentLeader = field(default_factory=CurrentLeader)
    records: Parts = ()
    acquired_records: Sequence[AcquiredRecords] = ()


@message
class FetchedShareTopic:
    topic_id: Uuid
    partitions: Sequence[FetchedSharePartition]


@message
class ShareFetchResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    acquisition_lock_timeout_ms: Int32 = 0
    responses: Sequence[FetchedShareTopic] = ()
    node_endpoints: Sequence[NodeEndpoint] = ()


@message
class ShareAcknowledgeRequest:
    group_id: Text | None
    member_id: Text | None
    share_session_epoch: Int32
    is_renew_ack: Bool = since(2, default=False)
    topics: Sequence[ShareTopic] = ()


@message
class AcknowledgedPartition:
    partition_index: Int32
    error_code: Int16 = 0
    error_message: Text | None = None
    current_leader: CurrentLeader = field(default_factory=CurrentLeader)


@message
class AcknowledgedTopic:
    topic_id: Uuid
    partitions: Sequence[AcknowledgedPartition]


@message
class ShareAcknowledgeResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    acquisition_lock_timeout_ms: Int32 = since(2, default=0)
    responses: Sequence[AcknowledgedTopic] = ()
    node_endpoints: Sequence[NodeEndpoint] = ()
