"""Groups of consumers: their members, and the offsets they commit."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import (
    NO_UUID,
    Blob,
    Bool,
    Int8,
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
class FindCoordinatorRequest:
    key: Text = since(0, default="", until=3)
    key_type: Int8 = since(1, default=0)  # 0: a group, 1: a transaction
    coordinator_keys: Sequence[Text] = since(4, default=())


@message
class Coordinator:
    key: Text
    node_id: Int32 = -1
    host: Text = ""
    port: Int32 = -1
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class FindCoordinatorResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    error_code: Int16 = since(0, default=0, until=3)
    error_message: Text | None = since(1, default=None, until=3)
    node_id: Int32 = since(0, default=-1, until=3)
    host: Text = since(0, default="", until=3)
    port: Int32 = since(0, default=-1, until=3)
    coordinators: Sequence[Coordinator] = since(4, default=())


@message
class Protocol:
    name: Text
    metadata: Blob


@message
class JoinGroupRequest:
    group_id: Text
    session_timeout_ms: Int32
    rebalance_timeout_ms: Int32 = since(1, default=-1)
    member_id: Text = ""
    group_instance_id: Text | None = since(5, default=None)
    protocol_type: Text
    protocols: Sequence[Protocol]
    reason: Text | None = since(8, default=None)


@message
class JoinedMember:
    member_id: Text
    group_instance_id: Text | None = since(5, default=None)
    metadata: Blob


@message
class JoinGroupResponse:
    throttle_time_ms: Int32 = since(2, default=0)
    error_code: Int16 = 0
    generation_id: Int32 = -1
    protocol_type: Text | None = since(7, default=None)
    protocol_name: Text | None = ""  # None only from version 7 on
    leader: Text = ""
    skip_assignment: Bool = since(9, default=False)
    member_id: Text = ""
    members: Sequence[JoinedMember] = ()


@message
class SyncedAssignment:
    member_id: Text
    assignment: Blob


@message
class SyncGroupRequest:
    group_id: Text
    generation_id: Int32
    member_id: Text
    group_instance_id: Text | None = since(3, default=None)
    protocol_type: Text | None = since(5, default=None)
    protocol_name: Text | None = since(5, default=None)
    assignments: Sequence[SyncedAssignment] = ()


@message
class SyncGroupResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    error_code: Int16 = 0
    protocol_type: Text | None = since(5, default=None)
    protocol_name: Text | None = since(5, default=None)
    assignment: Blob = b""


@message
class HeartbeatRequest:
    group_id: Text
    generation_id: Int32
    member_id: Text
    group_instance_id: Text | None = since(3, default=None)


@message
class HeartbeatResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    error_code: Int16 = 0


@message
class LeavingMember:
    member_id: Text
    group_instance_id: Text | None = None
    reason: Text | None = since(5, default=None)


@message
class LeaveGroupRequest:
    group_id: Text
    member_id: Text = since(0, default="", until=2)
    members: Sequence[LeavingMember] = since(3, default=())


@message
class LeftMember:
    member_id: Text
    group_instance_id: Text | None = None
    error_code: Int16 = 0


@message
class LeaveGroupResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    error_code: Int16 = 0
    members: Sequence[LeftMember] = since(3, default=())


@message
class CommittedPartition:
    partition_index: Int32
    committed_offset: Int64
    committed_leader_epoch: Int32 = since(6, default=-1)
    commit_timestamp: Int64 = since(1, default=-1, until=1)
    committed_metadata: Text | None = None


@message
class CommittedTopic:
    name: Text = since(0, default="", until=9)
    topic_id: Uuid = since(10, default=NO_UUID)
    partitions: Sequence[CommittedPartition]


@message
class OffsetCommitRequest:
    group_id: Text
    generation_id_or_member_epoch: Int32 = since(1, default=-1)
    member_id: Text = since(1, default="")
    group_instance_id: Text | None = since(7, default=None)
    retention_time_ms: Int64 = since(2, default=-1, until=4)
    topics: Sequence[CommittedTopic]


@message
class PartitionError:
    partition_index: Int32
    error_code: Int16 = 0


@message
class TopicErrors:
    name: Text = since(0, default="", until=9)
    topic_id: Uuid = since(10, default=NO_UUID)
    partitions: Sequence[PartitionError]


@message
class OffsetCommitResponse:
    throttle_time_ms: Int32 = since(3, default=0)
    topics: Sequence[TopicErrors]


@message
class OffsetFetchTopic:
    name: Text = since(0, default="", until=9)
    topic_id: Uuid = since(10, default=NO_UUID)
    partition_indexes: Sequence[Int32]


@message
class OffsetFetchGroup:
    group_id: Text
    member_id: Text | None = since(9, default=None)
    member_epoch: Int32 = since(9, default=-1)
    topics: Sequence[OffsetFetchTopic] | None = None


@message
class OffsetFetchRequest:
    group_id: Text = since(0, default="", until=7)
    topics: Sequence[OffsetFetchTopic] | None = since(0, default=None, until=7)
    groups: Sequence[OffsetFetchGroup] = since(8, default=())
    require_stable: Bool = since(7, default=False)


@message
class FetchedOffset:
    partition_index: Int32
    committed_offset: Int64 = -1
    committed_leader_epoch: Int32 = since(5, default=-1)
    metadata: Text | None = ""
    error_code: Int16 = 0


@message
class FetchedOffsets:
    name: Text = since(0, default="", until=9)
    topic_id: Uuid = since(10, default=NO_UUID)
    partitions: Sequence[FetchedOffset]


@message
class FetchedGroup:
    group_id: Text
    topics: Sequence[FetchedOffsets]
    error_code: Int16 = 0


@message
class OffsetFetchResponse:
    throttle_time_ms: Int32 = since(3, default=0)
    topics: Sequence[FetchedOffsets] = since(0, default=(), until=7)
    error_code: Int16 = since(2, default=0, until=7)
    groups: Sequence[FetchedGroup] = since(8, default=())


@message
class DescribeGroupsRequest:
    groups: Sequence[Text]
    include_authorized_operations: Bool = since(3, default=False)


@message
class DescribedMember:
    member_id: Text
    group_instance_id: Text | None = since(4, default=None)
    client_id: Text
    client_host: Text
    member_metadata: Blob = b""
    member_assignment: Blob = b""


@message
class DescribedGroup:
    error_code: Int16 = 0
    error_message: Text | None = since(6, default=None)
    group_id: Text
    group_state: Text = ""
    protocol_type: Text = ""
    protocol_data: Text = ""
    members: Sequence[DescribedMember] = ()
    authorized_operations: Int32 = since(3, default=NOT_ASKED)


@message
class DescribeGroupsResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    groups: Sequence[DescribedGroup]


@message
class ListGroupsRequest:
    states_filter: Sequence[Text] = since(4, default=())
    types_filter: Sequence[Text] = since(5, default=())


@message
class ListedGroup:
    group_id: Text
    protocol_type: Text = ""
    group_state: Text = since(4, default="")
    group_type: Text = since(5, default="")


@message
class ListGroupsResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    error_code: Int16 = 0
    groups: Sequence[ListedGroup] = ()


@message
class DeleteGroupsRequest:
    groups_names: Sequence[Text]


@message
class DeletedGroup:
    group_id: Text
    error_code: Int16 = 0


@message
class DeleteGroupsResponse:
    throttle_time_ms: Int32 = 0
    results: Sequence[DeletedGroup]


@message
class OffsetDeletePartition:
    partition_index: Int32


@message
class OffsetDeleteTopic:
    name: Text
    partitions: Sequence[OffsetDeletePartition]


@message
class OffsetDeleteRequest:
    group_id: Text
    topics: Sequence[OffsetDeleteTopic]


@message
class OffsetDeleteResponse:
    error_code: Int16 = 0
    throttle_time_ms: Int32 = 0
    topics: Sequence[TopicErrors] = ()
