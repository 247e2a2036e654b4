"""Tells the scheduler the kind of each Kafka request, and estimates its time on the event loop."""

from collections.abc import Sequence

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.kafka.connection.frame_reader import Call
from woodpecker.kafka.connection.produce_calls import ProduceCall
from woodpecker.kafka.connection.session import KafkaConnectionState

REQUEST_US = 150  # of a small request that needs a task
AT_ONCE_US = 80  # of one that does not
BATCH_US = 25
# A turn starts about 60 small Produce requests.
TURN_US = 2_000
# Shifts that turn a size into microseconds. Other requests have many more fields than Produce.
PRODUCED_SHIFT, FETCHED_SHIFT, DECODED_SHIFT = 8, 10, 3

_NAMES = {
    Kind.LOGIN: ("ApiVersions", "SaslHandshake", "SaslAuthenticate"),
    Kind.METADATA: ("Metadata", "FindCoordinator", "ListOffsets", "OffsetForLeaderEpoch"),
    Kind.HEARTBEAT: ("Heartbeat", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat"),
    Kind.GROUP: ("JoinGroup", "SyncGroup", "LeaveGroup", "OffsetFetch"),
    Kind.COMMIT: ("OffsetCommit", "ShareAcknowledge"),
    Kind.TRANSACTION: (
        "InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn",
    ),
    Kind.FOLLOW: ("Fetch", "ShareFetch"),
}  # fmt: skip
KINDS = {name: kind for kind, names in _NAMES.items() for name in names}


def kind_of(call: Call, session: KafkaConnectionState) -> Kind:
    """Return the queue of a request."""
    kind = KINDS.get(call.request.api.name, Kind.OTHER)
    return kind_of_fetch(session) if kind is Kind.FOLLOW else kind


def kind_of_fetch(session: KafkaConnectionState) -> Kind:
    """Return the queue of a Fetch, which is taken to be like the previous one."""
    is_behind = session.pace.is_behind or session.responses.is_starved
    return Kind.CATCH_UP if is_behind else Kind.FOLLOW


def next_turn(
    waiting: Sequence[Call | ProduceCall], session: KafkaConnectionState
) -> tuple[Kind, int]:
    """Return the queue of a connection's next turn, and the cost of the batches that it would start."""
    if waiting and isinstance(first := waiting[0], Call):
        return kind_of(first, session), 0
    turn_us = 0
    for call in waiting:
        if isinstance(call, Call) or turn_us >= TURN_US:
            break
        turn_us += produced_us(call)
    return Kind.PRODUCE, turn_us


def produced_us(call: ProduceCall) -> int:
    """Return the cost of a Produce request that needs no task."""
    return BATCH_US * len(call.batches) + (call.size >> PRODUCED_SHIFT)


def cost_us(call: Call, session: KafkaConnectionState) -> int:
    """Return the cost of a request. That of a Fetch lies in its response."""
    if call.request.api.name == "Fetch":
        return REQUEST_US + (session.responses.last_bytes >> FETCHED_SHIFT)
    return REQUEST_US + (call.sent_bytes >> DECODED_SHIFT)
