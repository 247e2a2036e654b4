"""The messages of the consumer protocol (KIP-848)."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import Bool, Int8, Int16, Int32, Text, Uuid, message, since
from woodpecker.kafka.wire.topics_api import NOT_ASKED


@message
class TopicPartitions:
    topic_id: Uuid
    partitions: Sequence[Int32]


@message
class ConsumerHeartbeatRequest:
    """None and -1 stand for values that have not changed since the member's last request."""

    group_id: Text
    member_id: Text
    member_epoch: Int32
    instance_id: Text | None = None
    rack_id: Text | None = None
    rebalance_timeout_ms: Int32 = -1
    subscribed_topic_names: Sequence[Text] | None = None
    subscribed_topic_regex: Text | None = since(1, default=None)
    server_assignor: Text | None = None
    topic_partitions: Sequence[TopicPartitions] | None = None


@message
class Assignment:
    topic_partitions: Sequence[TopicPartitions]


@message
class ConsumerHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    member_id: Text | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


@message
class ConsumerDescribeRequest:
    group_ids: Sequence[Text]
    include_authorized_operations: Bool = False


@message
class NamedPartitions:
    topic_id: Uuid
    topic_name: Text
    partitions: Sequence[Int32]


@message
class NamedAssignment:
    topic_partitions: Sequence[NamedPartitions]


@message
class DescribedConsumer:
    member_id: Text
    instance_id: Text | None
    rack_id: Text | None
    member_epoch: Int32
    client_id: Text
    client_host: Text
    subscribed_topic_names: Sequence[Text]
    subscribed_topic_regex: Text | None
    assignment: NamedAssignment
    target_assignment: NamedAssignment
    member_type: Int8 = since(1, default=1)  # 0 would be a member with the classic protocol


@message
class DescribedConsumerGroup:
    error_code: Int16 = 0
    error_message: Text | None = None
    group_id: Text
    group_state: Text = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: Text = ""
    members: Sequence[DescribedConsumer] = ()
    authorized_operations: Int32 = NOT_ASKED


@message
class ConsumerDescribeResponse:
    throttle_time_ms: Int32 = 0
    groups: Sequence[DescribedConsumerGroup]
