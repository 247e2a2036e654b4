"""Refusals of the streaming service as the broker has them."""

from __future__ import annotations

from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.ports import Reason, Refused
from woodpecker.streaming.core.kafka_admission import BAD_TIME, TOO_LARGE
from woodpecker.streaming.core.quotas import QUOTA
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.node.refusals import refusal_from

_REASONS = {
    ErrorCode.MOVED: Reason.NOT_LEADER,
    ErrorCode.LATER: Reason.LATER,
    ErrorCode.UNAVAILABLE: Reason.LATER,
    ErrorCode.NOT_LEADER: Reason.LATER,
    ErrorCode.UNKNOWN: Reason.UNKNOWN,
    ErrorCode.GAP: Reason.GAP,
    ErrorCode.STALE_PRODUCER: Reason.STALE_PRODUCER,
    ErrorCode.GONE: Reason.GONE,
    ErrorCode.NOT_FOUND: Reason.GONE,
    ErrorCode.EXISTS: Reason.EXISTS,
    ErrorCode.OUT_OF_RANGE: Reason.OUT_OF_RANGE,
    ErrorCode.CORRUPT: Reason.CORRUPT,
}
_INVALID = {
    TOO_LARGE: Reason.TOO_LARGE,
    BAD_TIME: Reason.BAD_TIME,
    QUOTA: Reason.OVER_QUOTA,
}
FOR_THE_MOMENT = frozenset({Reason.NOT_LEADER, Reason.LATER, Reason.UNKNOWN})


def refused(refusal: Refusal) -> Refused:
    """The same, for the broker."""
    if refusal.kind is ErrorCode.INVALID:
        return Refused(_INVALID.get(refusal.reason, Reason.INVALID), refusal.message)
    return Refused(_REASONS.get(refusal.kind, Reason.LATER), refusal.message)


def refused_by(error: WoodpeckerError) -> Refused:
    """What a store below said, for the broker."""
    return refused(refusal_from(error))
