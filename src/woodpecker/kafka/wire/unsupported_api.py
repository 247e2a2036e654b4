"""The messages with which unsupported requests are refused."""

from collections.abc import Sequence

from woodpecker.kafka.wire.tables import Int8, Int16, Int32, Text, message

NoArray = Sequence[Int8] | None  # never has elements, so their layout does not matter


@message
class UnreadRequest:
    """Stands for a request that is refused whatever it says."""


@message
class StreamsHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: Text | None
    member_id: Text = ""
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    acceptable_recovery_lag: Int32 = 0
    task_offset_interval_ms: Int32 = 0
    status: NoArray = ()
    active_tasks: NoArray = None
    standby_tasks: NoArray = None
    warmup_tasks: NoArray = None
    endpoint_information_epoch: Int32 = 0
    partitions_by_user_endpoint: NoArray = None


@message
class DescribeQuorumResponse:
    error_code: Int16
    error_message: Text | None
    topics: NoArray = ()
    nodes: NoArray = ()
