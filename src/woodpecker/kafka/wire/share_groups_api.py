"""The messages that the coordinator of a share group handles (KIP-932)."""

from collections.abc import Sequence

from woodpecker.kafka.wire.consumer_groups_api import Assignment, NamedAssignment
from woodpecker.kafka.wire.tables import (
    NO_UUID,
    Bool,
    Int16,
    Int32,
    Int64,
    Text,
    Uuid,
    message,
    since,
)
from woodpecker.kafka.wire.topics_api import NOT_ASKED


@message
class ShareHeartbeatRequest:
    """None stands for a value that has not changed since the member's last request."""

    group_id: Text
    member_id: Text
    member_epoch: Int32
    rack_id: Text | None = None
    subscribed_topic_names: Sequence[Text] | None = None


@message
class ShareHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    member_id: Text | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


@message
class ShareDescribeRequest:
    group_ids: Sequence[Text]
    include_authorized_operations: Bool = False


@message
class DescribedShareMember:
    member_id: Text
    rack_id: Text | None
    member_epoch: Int32
    client_id: Text
    client_host: Text
    subscribed_topic_names: Sequence[Text]
    assignment: NamedAssignment


@message
class DescribedShareGroup:
    error_code: Int16 = 0
    error_message: Text | None = None
    group_id: Text
    group_state: Text = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: Text = ""
    members: Sequence[DescribedShareMember] = ()
    authorized_operations: Int32 = NOT_ASKED


@message
class ShareDescribeResponse:
    throttle_time_ms: Int32 = 0
    groups: Sequence[DescribedShareGroup]


# --------------------------------------------------------------------------------------- offsets


@message
class AskedShareTopic:
    topic_name: Text
    partitions: Sequence[Int32]


@message
class AskedShareGroup:
    group_id: Text
    topics: Sequence[AskedShareTopic] | None = None


@message
class DescribeShareOffsetsRequest:
    groups: Sequence[AskedShareGroup]


@message
class SharePartitionOffset:
    partition_index: Int32
    start_offset: Int64 = -1
    leader_epoch: Int32 = -1
    lag: Int64 = since(1, default=-1)
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class ShareTopicOffsets:
    topic_name: Text
    topic_id: Uuid = NO_UUID
    partitions: Sequence[SharePartitionOffset]


@message
class ShareGroupOffsets:
    group_id: Text
    topics: Sequence[ShareTopicOffsets] = ()
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class DescribeShareOffsetsResponse:
    throttle_time_ms: Int32 = 0
    groups: Sequence[ShareGroupOffsets]


@message
class NewShareStart:
    partition_index: Int32
    start_offset: Int64


@message
class NewShareStarts:
    topic_name: Text
    partitions: Sequence[NewShareStart]


@message
class AlterShareOffsetsRequest:
    group_id: Text
    topics: Sequence[NewShareStarts]


@message
class AlteredSharePartition:
    partition_index: Int32
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class AlteredShareTopic:
    topic_name: Text
    topic_id: Uuid = NO_UUID
    partitions: Sequence[AlteredSharePartition]


@message
class AlterShareOffsetsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    responses: Sequence[AlteredShareTopic] = ()


@message
class ShareTopicName:
    topic_name: Text


@message
class DeleteShareOffsetsRequest:
    group_id: Text
    topics: Sequence[ShareTopicName]


@message
class DeletedShareTopic:
    topic_name: Text
    topic_id: Uuid = NO_UUID
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class DeleteShareOffsetsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    responses: Sequence[DeletedShareTopic] = ()
