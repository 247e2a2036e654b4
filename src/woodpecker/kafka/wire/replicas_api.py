"""The messages that reassign partitions and elect leaders."""

from collections.abc import Sequence

from woodpecker.kafka.wire.cluster_api import TopicPartitions
from woodpecker.kafka.wire.tables import (
    Bool,
    Int8,
    Int16,
    Int32,
    Text,
    message,
    since,
)


@message
class Reassignment:
    partition_index: Int32
    replicas: Sequence[Int32] | None = None  # None cancels a reassignment


@message
class ReassignedTopic:
    name: Text
    partitions: Sequence[Reassignment]


@message
class AlterReassignmentsRequest:
    timeout_ms: Int32 = 60000
    allow_replication_factor_change: Bool = since(1, default=True)
    topics: Sequence[ReassignedTopic]


@message
class ReassignmentResponse:
    partition_index: Int32
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class ReassignedTopicResponse:
    name: Text
    partitions: Sequence[ReassignmentResponse]


@message
class AlterReassignmentsResponse:
    throttle_time_ms: Int32 = 0
    allow_replication_factor_change: Bool = since(1, default=True)
    error_code: Int16 = 0
    error_message: Text | None = None
    responses: Sequence[ReassignedTopicResponse] = ()


@message
class ListedTopic:
    name: Text
    partition_indexes: Sequence[Int32]


@message
class ListReassignmentsRequest:
    timeout_ms: Int32 = 60000
    topics: Sequence[ListedTopic] | None = None


@message
class OngoingPartition:
    partition_index: Int32
    replicas: Sequence[Int32]
    adding_replicas: Sequence[Int32]
    removing_replicas: Sequence[Int32]


@message
class OngoingTopic:
    name: Text
    partitions: Sequence[OngoingPartition]


@message
class ListReassignmentsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: Text | None = None
    topics: Sequence[OngoingTopic] = ()


@message
class ElectLeadersRequest:
    election_type: Int8 = since(1, default=0)
    topic_partitions: Sequence[TopicPartitions] | None = None
    timeout_ms: Int32 = 60000


@message
class Election:
    partition_id: Int32
    error_code: Int16 = 0
    error_message: Text | None = None


@message
class TopicElections:
    topic: Text
    partition_result: Sequence[Election]


@message
class ElectLeadersResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = since(1, default=0)
    replica_election_results: Sequence[TopicElections] = ()
