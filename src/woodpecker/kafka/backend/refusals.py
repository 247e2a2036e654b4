"""Translates refusals of the streaming service into Kafka's error codes."""

from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import FINISHED, SERVER_BUG, STRAY_KEY, ErrorCode, Refusal
from woodpecker.streaming.core.txn.coordinator import (
    BAD_STATE,
    CONCURRENT,
    MUST_ABORT,
    UNKNOWN_PRODUCER,
)
from woodpecker.streaming.core.txn.participant import UNVERIFIED
from woodpecker.streaming.core.write.admission import READ_ONLY
from woodpecker.streaming.core.write.kafka_admission import BAD_TIME, TOO_LARGE
from woodpecker.streaming.node.refusals import refusal_from

_REASONS = {
    ErrorCode.MOVED: Error.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.LATER: Error.LEADER_NOT_AVAILABLE,
    ErrorCode.UNAVAILABLE: Error.LEADER_NOT_AVAILABLE,
    ErrorCode.NOT_LEADER: Error.LEADER_NOT_AVAILABLE,
    ErrorCode.UNKNOWN: Error.REQUEST_TIMED_OUT,
    ErrorCode.GAP: Error.OUT_OF_ORDER_SEQUENCE_NUMBER,
    ErrorCode.STALE_PRODUCER: Error.INVALID_PRODUCER_EPOCH,
    ErrorCode.GONE: Error.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.NOT_FOUND: Error.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.EXISTS: Error.TOPIC_ALREADY_EXISTS,
    ErrorCode.OUT_OF_RANGE: Error.OFFSET_OUT_OF_RANGE,
    # Consumers would retry KAFKA_STORAGE_ERROR forever and never tell the application.
    ErrorCode.CORRUPT: Error.CORRUPT_MESSAGE,
}
_INVALID = {
    TOO_LARGE: Error.MESSAGE_TOO_LARGE,
    BAD_TIME: Error.INVALID_TIMESTAMP,
    SERVER_BUG: Error.UNKNOWN,
    STRAY_KEY: Error.INVALID_RECORD,
    QUOTA: Error.POLICY_VIOLATION,
    READ_ONLY: Error.POLICY_VIOLATION,
    FINISHED: Error.POLICY_VIOLATION,
    BAD_STATE: Error.INVALID_TXN_STATE,
    UNKNOWN_PRODUCER: Error.INVALID_PRODUCER_ID_MAPPING,
    # After this error, clients abort and initialize again (KIP-360).
    MUST_ABORT: Error.UNKNOWN_PRODUCER_ID,
}
_LATER = {CONCURRENT: Error.CONCURRENT_TRANSACTIONS, UNVERIFIED: Error.NOT_ENOUGH_REPLICAS}
RETRIABLE = frozenset(
    {
        Error.NOT_LEADER_OR_FOLLOWER,
        Error.LEADER_NOT_AVAILABLE,
        Error.REQUEST_TIMED_OUT,
        Error.NOT_ENOUGH_REPLICAS,
    }
)


def refused(refusal: Refusal) -> KafkaRefusal:
    """Return the refusal with Kafka's error code."""
    if refusal.kind is ErrorCode.INVALID:
        return KafkaRefusal(_INVALID.get(refusal.reason, Error.INVALID_REQUEST), refusal.message)
    if refusal.kind is ErrorCode.LATER and refusal.reason in _LATER:
        return KafkaRefusal(_LATER[refusal.reason], refusal.message)
    return KafkaRefusal(_REASONS.get(refusal.kind, Error.LEADER_NOT_AVAILABLE), refusal.message)


def refused_by(error: WoodpeckerError) -> KafkaRefusal:
    """Return the error of a lower layer as a refusal with Kafka's error code."""
    return refused(refusal_from(error))
