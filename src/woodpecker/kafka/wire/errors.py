"""Kafka's error codes, as far as we answer them, and the exception that carries one.

See https://kafka.apache.org/protocol#protocol_error_codes
"""

from enum import IntEnum


class Error(IntEnum):
    """What an answer says went wrong; clients try again after those marked so."""

    UNKNOWN = -1
    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    CORRUPT_MESSAGE = 2
    UNKNOWN_TOPIC_OR_PARTITION = 3  # again
    LEADER_NOT_AVAILABLE = 5  # again
    NOT_LEADER_OR_FOLLOWER = 6  # again
    REQUEST_TIMED_OUT = 7  # again
    MESSAGE_TOO_LARGE = 10
    OFFSET_METADATA_TOO_LARGE = 12
    COORDINATOR_LOAD_IN_PROGRESS = 14  # again
    COORDINATOR_NOT_AVAILABLE = 15  # again
    NOT_COORDINATOR = 16  # again
    INVALID_TOPIC_EXCEPTION = 17
    NOT_ENOUGH_REPLICAS = 19  # again
    INVALID_REQUIRED_ACKS = 21
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    INVALID_SESSION_TIMEOUT = 26
    REBALANCE_IN_PROGRESS = 27
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    INVALID_TIMESTAMP = 32
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    TOPIC_ALREADY_EXISTS = 36
    INVALID_PARTITIONS = 37
    INVALID_REPLICATION_FACTOR = 38
    INVALID_REPLICA_ASSIGNMENT = 39
    INVALID_CONFIG = 40
    NOT_CONTROLLER = 41  # again
    INVALID_REQUEST = 42
    UNSUPPORTED_FOR_MESSAGE_FORMAT = 43
    POLICY_VIOLATION = 44
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    INVALID_PRODUCER_ID_MAPPING = 49
    INVALID_TRANSACTION_TIMEOUT = 50
    CONCURRENT_TRANSACTIONS = 51  # again
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    SECURITY_DISABLED = 54
    OPERATION_NOT_ATTEMPTED = 55
    KAFKA_STORAGE_ERROR = 56  # again
    SASL_AUTHENTICATION_FAILED = 58
    UNKNOWN_PRODUCER_ID = 59
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FETCH_SESSION_ID_NOT_FOUND = 70  # again
    INVALID_FETCH_SESSION_EPOCH = 71  # again
    TOPIC_DELETION_DISABLED = 73
    FENCED_LEADER_EPOCH = 74  # again
    UNKNOWN_LEADER_EPOCH = 75  # again
    UNSUPPORTED_COMPRESSION_TYPE = 76
    MEMBER_ID_REQUIRED = 79
    PREFERRED_LEADER_NOT_AVAILABLE = 80  # again
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    ELIGIBLE_LEADERS_NOT_AVAILABLE = 83  # again
    ELECTION_NOT_NEEDED = 84
    NO_REASSIGNMENT_IN_PROGRESS = 85
    GROUP_SUBSCRIBED_TO_TOPIC = 86
    INVALID_RECORD = 87
    UNSTABLE_OFFSET_COMMIT = 88  # again
    PRODUCER_FENCED = 90
    RESOURCE_NOT_FOUND = 91
    DUPLICATE_RESOURCE = 92
    UNACCEPTABLE_CREDENTIAL = 93
    UNKNOWN_TOPIC_ID = 100  # again
    TRANSACTIONAL_ID_NOT_FOUND = 105
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    MISMATCHED_ENDPOINT_TYPE = 114
    INVALID_RECORD_STATE = 121
    SHARE_SESSION_NOT_FOUND = 122  # again
    INVALID_SHARE_SESSION_EPOCH = 123  # again
    INVALID_REGULAR_EXPRESSION = 128


class KafkaRefusal(Exception):
    """Reports that a request was not carried out, or that its outcome is unknown.

    After NOT_LEADER_OR_FOLLOWER and LEADER_NOT_AVAILABLE nothing was done. After REQUEST_TIMED_OUT
    the request may have been carried out, and a retry gets the first result.

    Attributes:
        reason: The error code for most requests. ``kafka/api/refusals.py`` has the exceptions.
        message: What happened, and what to do about it.
    """

    def __init__(self, reason: Error, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message
