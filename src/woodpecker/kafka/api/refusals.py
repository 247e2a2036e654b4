"""Chooses Kafka's error code where it depends on the kind of request or on a batch's defect."""

from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.codec.kafka_records import BadBatch, Defect

# Java's consumer handles only a few errors in a Fetch and fails on any other (FetchCollector).
_IN_FETCH = {
    Error.LEADER_NOT_AVAILABLE: Error.NOT_LEADER_OR_FOLLOWER,
    Error.REQUEST_TIMED_OUT: Error.NOT_LEADER_OR_FOLLOWER,
}
_IN_GROUPS = {
    Error.TOPIC_AUTHORIZATION_FAILED: Error.GROUP_AUTHORIZATION_FAILED,
    Error.NOT_LEADER_OR_FOLLOWER: Error.NOT_COORDINATOR,
    Error.LEADER_NOT_AVAILABLE: Error.COORDINATOR_NOT_AVAILABLE,
    Error.REQUEST_TIMED_OUT: Error.COORDINATOR_NOT_AVAILABLE,
}
_DEFECTS = {
    Defect.INVALID: Error.INVALID_RECORD,
    Defect.TOO_LARGE: Error.MESSAGE_TOO_LARGE,
    Defect.WRONG_CHECKSUM: Error.CORRUPT_MESSAGE,
    Defect.UNKNOWN_CODEC: Error.UNSUPPORTED_COMPRESSION_TYPE,
    Defect.UNKNOWN_FORMAT: Error.UNSUPPORTED_FOR_MESSAGE_FORMAT,
}


class LoggedRefusal(KafkaRefusal):
    """Reports an error that goes to a group member as it is, and into the server's log."""


def batch_error_of(bad: BadBatch) -> Error:
    """Return the error code for a record batch that failed validation."""
    return _DEFECTS[bad.defect]


def fetch_error_of(refused: KafkaRefusal) -> Error:
    """Return the error code with which a Fetch reports the refusal."""
    return _IN_FETCH.get(refused.reason, refused.reason)


def group_error_of(refused: KafkaRefusal) -> Error:
    """Return the error code with which a group coordinator reports the refusal."""
    return _IN_GROUPS.get(refused.reason, refused.reason)
