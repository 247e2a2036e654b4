"""Which of Kafka's errors says what the log refused, so that each client does the right thing next."""

from __future__ import annotations

from woodpecker.codec.kafka_records import BadBatch, Defect
from woodpecker.kafka.ports import Reason, Refused
from woodpecker.kafka.wire.errors import Error

_ERRORS = {
    Reason.NOT_LEADER: Error.NOT_LEADER_OR_FOLLOWER,
    Reason.LATER: Error.LEADER_NOT_AVAILABLE,
    Reason.UNKNOWN: Error.REQUEST_TIMED_OUT,
    Reason.GONE: Error.UNKNOWN_TOPIC_OR_PARTITION,
    Reason.OUT_OF_RANGE: Error.OFFSET_OUT_OF_RANGE,
    Reason.GAP: Error.OUT_OF_ORDER_SEQUENCE_NUMBER,
    Reason.STALE_PRODUCER: Error.INVALID_PRODUCER_EPOCH,
    Reason.BAD_TIME: Error.INVALID_TIMESTAMP,
    Reason.TOO_LARGE: Error.MESSAGE_TOO_LARGE,
    Reason.EXISTS: Error.TOPIC_ALREADY_EXISTS,
    Reason.BAD_NAME: Error.INVALID_TOPIC_EXCEPTION,
    Reason.BAD_PARTITIONS: Error.INVALID_PARTITIONS,
    Reason.BAD_CONFIG: Error.INVALID_CONFIG,
    Reason.INVALID: Error.INVALID_REQUEST,
    Reason.OVER_QUOTA: Error.POLICY_VIOLATION,
    Reason.DENIED: Error.TOPIC_AUTHORIZATION_FAILED,
    # Consumers retry KAFKA_STORAGE_ERROR for ever and tell their program nothing.
    Reason.CORRUPT: Error.CORRUPT_MESSAGE,
}
# Java's consumer knows few errors in a Fetch and dies of any other (AK FetchCollector).
_IN_FETCH = {
    Reason.LATER: Error.NOT_LEADER_OR_FOLLOWER,
    Reason.UNKNOWN: Error.NOT_LEADER_OR_FOLLOWER,
}
_IN_GROUPS = {
    Reason.DENIED: Error.GROUP_AUTHORIZATION_FAILED,
    Reason.NOT_LEADER: Error.NOT_COORDINATOR,
    Reason.LATER: Error.COORDINATOR_NOT_AVAILABLE,
    Reason.UNKNOWN: Error.COORDINATOR_NOT_AVAILABLE,
}
_DEFECTS = {
    Defect.INVALID: Error.INVALID_RECORD,
    Defect.TOO_LARGE: Error.MESSAGE_TOO_LARGE,
    Defect.WRONG_CHECKSUM: Error.CORRUPT_MESSAGE,
    Defect.UNKNOWN_CODEC: Error.UNSUPPORTED_COMPRESSION_TYPE,
    Defect.UNKNOWN_FORMAT: Error.UNSUPPORTED_FOR_MESSAGE_FORMAT,
}


def batch_error_of(bad: BadBatch) -> Error:
    """Return the error code for a record batch that failed validation."""
    return _DEFECTS[bad.defect]


def error_of(refused: Refused) -> Error:
    """For producers, look-ups and administration."""
    return _ERRORS[refused.reason]


def fetch_error_of(refused: Refused) -> Error:
    """For Fetch."""
    return _IN_FETCH.get(refused.reason, _ERRORS[refused.reason])


def group_error_of(refused: Refused) -> Error:
    """For requests to the coordinator of a group."""
    return _IN_GROUPS.get(refused.reason, _ERRORS[refused.reason])
