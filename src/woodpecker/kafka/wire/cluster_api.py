"""The messages that describe the cluster, its log directories, client quotas and client metrics."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import (
    Bool,
    Float64,
    Int8,
    Int16,
    Int32,
    Int64,
    Text,
    message,
    since,
)
from woodpecker.kafka.wire.topics_api import NOT_ASKED


@message
class DescribeClusterRequest:
    include_cluster_authorized_operations: Bool = False
    endpoint_type: Int8 = since(1, default=1)
    include_fenced_brokers: Bool = since(2, default=False)


@message
class ClusterBroker:
    broker_id: Int32
    host: Text
    port: Int32
    rack: Text | None = None
    is_fenced: Bool = since(2, default=False)


@message
class DescribeClusterResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    endpoint_type: Int8 = since(1, default=1)
    cluster_id: Text = ""
    controller_id: Int32 = -1
    brokers: Sequence[ClusterBroker] = ()
    cluster_authorized_operations: Int32 = NOT_ASKED


@message
class TopicPartitions:
    topic: Text
    partitions: Sequence[Int32]


@message
class DescribeLogDirsRequest:
    topics: Sequence[TopicPartitions] | None = None


@message
class LogDirPartition:
    partition_index: Int32
    partition_size: Int64
    offset_lag: Int64 = 0
    is_future_key: Bool = False


@message
class LogDirTopic:
    name: Text
    partitions: Sequence[LogDirPartition]


@message
class LogDir:
    error_code: Int16 = 0
    log_dir: Text
    topics: Sequence[LogDirTopic] = ()
    total_bytes: Int64 = since(4, default=-1)
    usable_bytes: Int64 = since(4, default=-1)


@message
class DescribeLogDirsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = since(3, default=0)
    results: Sequence[LogDir] = ()


@message
class QuotaFilter:
    entity_type: Text
    match_type: Int8
    match: Text | None = None


@message
class DescribeClientQuotasRequest:
    components: Sequence[QuotaFilter] = ()
    strict: Bool = False


@message
class QuotaEntity:
    entity_type: Text
    entity_name: Text | None = None


@message
class QuotaValue:
    key: Text
    value: Float64


@message
class ClientQuota:
    entity: Sequence[QuotaEntity]
    values: Sequence[QuotaValue]


@message
class DescribeClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    entries: Sequence[ClientQuota] | None = ()


@message
class QuotaChange:
    key: Text
    value: Float64 = 0.0
    remove: Bool = False


@message
class AlteredQuota:
    entity: Sequence[QuotaEntity]
    ops: Sequence[QuotaChange]


@message
class AlterClientQuotasRequest:
    entries: Sequence[AlteredQuota]
    validate_only: Bool = False


@message
class AlteredQuotaResponse:
    error_code: Int16 = 0
    error_message: Text | None = None
    entity: Sequence[QuotaEntity]


@message
class AlterClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    entries: Sequence[AlteredQuotaResponse]


@message
class ListConfigResourcesRequest:
    """In version 0, this asks for the subscriptions to client metrics."""

    resource_types: Sequence[Int8] = since(1, default=())


@message
class ConfigResource:
    resource_name: Text
    resource_type: Int8 = since(1, default=16)


@message
class ListConfigResourcesResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    config_resources: Sequence[ConfigResource] = ()
