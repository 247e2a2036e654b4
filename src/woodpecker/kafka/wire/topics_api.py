"""Metadata, topics and their settings."""

from collections.abc import Sequence
from typing import Annotated

from woodpecker.kafka.wire.tables import (
    NO_UUID,
    STAYS_ENCODED,
    Bool,
    Int8,
    Int16,
    Int32,
    Text,
    Uuid,
    message,
    since,
)

NOT_ASKED = -0x80000000  # operations that the client may do: we do not say


@message
class MetadataTopic:
    topic_id: Uuid = since(10, default=NO_UUID)
    name: Text | None


@message
class MetadataRequest:
    topics: Sequence[MetadataTopic] | None = None
    allow_auto_topic_creation: Bool = since(4, default=True)
    include_cluster_authorized_operations: Bool = since(8, default=False, until=10)
    include_topic_authorized_operations: Bool = since(8, default=False)


@message
class Broker:
    node_id: Int32
    host: Text
    port: Int32
    rack: Text | None = since(1, default=None)


@message
class MetadataPartition:
    error_code: Int16 = 0
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = since(7, default=-1)
    replica_nodes: Sequence[Int32] = ()
    isr_nodes: Sequence[Int32] = ()
    offline_replicas: Sequence[Int32] = since(5, default=())


@message
class MetadataTopicResponse:
    error_code: Int16 = 0
    name: Text | None  # None only from version 12 on
    topic_id: Uuid = since(10, default=NO_UUID)
    is_internal: Bool = since(1, default=False)
    partitions: Annotated[Sequence[MetadataPartition], STAYS_ENCODED] = ()
    topic_authorized_operations: Int32 = since(8, default=NOT_ASKED)


@message
class MetadataResponse:
    throttle_time_ms: Int32 = since(3, default=0)
    brokers: Sequence[Broker]
    cluster_id: Text | None = since(2, default=None)
    controller_id: Int32 = since(1, default=-1)
    topics: Sequence[MetadataTopicResponse]
    cluster_authorized_operations: Int32 = since(8, default=NOT_ASKED, until=10)
    error_code: Int16 = since(13, default=0)


@message
class NamedTopic:
    name: Text


@message
class PartitionCursor:
    topic_name: Text
    partition_index: Int32


@message
class DescribePartitionsRequest:
    topics: Sequence[NamedTopic] = ()
    response_partition_limit: Int32 = 2000
    cursor: PartitionCursor | None = None


@message
class DescribedPartition:
    error_code: Int16 = 0
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = -1
    replica_nodes: Sequence[Int32] = ()
    isr_nodes: Sequence[Int32] = ()
    eligible_leader_replicas: Sequence[Int32] | None = ()
    last_known_elr: Sequence[Int32] | None = ()
    offline_replicas: Sequence[Int32] = ()


@message
class DescribedTopic:
    error_code: Int16 = 0
    name: Text | None
    topic_id: Uuid = NO_UUID
    is_internal: Bool = False
    partitions: Sequence[DescribedPartition] = ()
    topic_authorized_operations: Int32 = NOT_ASKED


@message
class DescribePartitionsResponse:
    throttle_time_ms: Int32 = 0
    topics: Sequence[DescribedTopic]
    next_cursor: PartitionCursor | None = None


@message
class ReplicaAssignment:
    partition_index: Int32
    broker_ids: Sequence[Int32]


@message
class TopicSetting:
    name: Text
    value: Text | None = None


@message
class NewTopic:
    name: Text
    num_partitions: Int32
    replication_factor: Int16
    assignments: Sequence[ReplicaAssignment] = ()
    configs: Sequence[TopicSetting] = ()


@message
class CreateTopicsRequest:
    topics: Sequence[NewTopic]
    timeout_ms: Int32 = 60000
    validate_only: Bool = since(1, default=False)


@message
class NewTopicSetting:
    name: Text
    value: Text | None
    read_only: Bool = False
    config_source: Int8 = -1
    is_sensitive: Bool = False


@message
class NewTopicResponse:
    name: Text
    topic_id: Uuid = since(7, default=NO_UUID)
    error_code: Int16 = 0
    error_message: Text | None = since(1, default=None)
    num_partitions: Int32 = since(5, default=-1)
    replication_factor: Int16 = since(5, default=-1)
    configs: Sequence[NewTopicSetting] | None = since(5, default=())


@message
class CreateTopicsResponse:
    throttle_time_ms: Int32 = since(2, default=0)
    topics: Sequence[NewTopicResponse]


@message
class TopicToDelete:
    name: Text | None = None
    topic_id: Uuid = NO_UUID


@message
class DeleteTopicsRequest:
    topics: Sequence[TopicToDelete] = since(6, default=())
    topic_names: Sequence[Text] = since(0, default=(), until=5)
    timeout_ms: Int32


@message
class DeletedTopic:
    name: Text | None  # None only from version 6 on
    topic_id: Uuid = since(6, default=NO_UUID)
    error_code: Int16 = 0
    error_message: Text | None = since(5, default=None)


@message
class DeleteTopicsResponse:
    throttle_time_ms: Int32 = since(1, default=0)
    responses: Sequence[DeletedTopic]


@message
class PartitionAssignment:
    broker_ids: Sequence[Int32]


@message
class GrownTopic:
    name: Text
    count: Int32
    assignments: Sequence[PartitionAssignment] | None = None


@message
class CreatePartitionsRequest:
    topics: Sequence[GrownTopic]
    timeout_ms: Int32
    validate_only: Bool = False


@message
class GrownTopicResponse:
    name: Text
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class CreatePartitionsResponse:
    throttle_time_ms: Int32 = 0
    results: Sequence[GrownTopicResponse]


@message
class AskedResource:
    resource_type: Int8
    resource_name: Text
    configuration_keys: Sequence[Text] | None = None


@message
class DescribeConfigsRequest:
    resources: Sequence[AskedResource]
    include_synonyms: Bool = since(1, default=False)
    include_documentation: Bool = since(3, default=False)


@message
class SettingSynonym:
    name: Text
    value: Text | None
    source: Int8


@message
class SettingResponse:
    name: Text
    value: Text | None
    read_only: Bool = False
    is_default: Bool = since(0, default=False, until=0)
    config_source: Int8 = since(1, default=-1)
    is_sensitive: Bool = False
    synonyms: Sequence[SettingSynonym] = since(1, default=())
    config_type: Int8 = since(3, default=0)
    documentation: Text | None = since(3, default=None)


@message
class ResourceResponse:
    error_code: Int16 = 0
    error_message: Text | None = None
    resource_type: Int8
    resource_name: Text
    configs: Sequence[SettingResponse] = ()


@message
class DescribeConfigsResponse:
    throttle_time_ms: Int32 = 0
    results: Sequence[ResourceResponse]


@message
class AlteredResource:
    resource_type: Int8
    resource_name: Text
    configs: Sequence[TopicSetting]


@message
class AlterConfigsRequest:
    resources: Sequence[AlteredResource]
    validate_only: Bool = False


@message
class AlteredResourceResponse:
    error_code: Int16 = 0
    error_message: Text | None = None
    resource_type: Int8
    resource_name: Text


@message
class AlterConfigsResponse:
    throttle_time_ms: Int32 = 0
    responses: Sequence[AlteredResourceResponse]


@message
class SettingChange:
    name: Text
    config_operation: Int8  # 0 set, 1 delete, 2 append, 3 subtract
    value: Text | None = None


@message
class ChangedResource:
    resource_type: Int8
    resource_name: Text
    configs: Sequence[SettingChange]


@message
class ChangeConfigsRequest:
    resources: Sequence[ChangedResource]
    validate_only: Bool = False
