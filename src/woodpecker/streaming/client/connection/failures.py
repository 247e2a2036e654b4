"""Refusals as users meet them: ``woodpecker.errors``, by what is known of the outcome."""

import re

from woodpecker.errors import (
    Aborted,
    AlreadyExists,
    ChannelFinished,
    Conflict,
    Corrupt,
    Fenced,
    InvalidRequest,
    NotFound,
    NotWritten,
    OutcomeUnknown,
    OutOfRange,
    Overloaded,
    ProducerExpired,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.streaming.core.access.quotas import QUOTA
from woodpecker.streaming.core.refusals import CUT_OFF, FINISHED, FOREIGN, ErrorCode, Refusal

_CONSUMER_WORDS = re.compile(r"^(consuming: )?(channel '[^']*': )?|(; |: con(tinue|nect) ).*")
# Somebody else may do it.
ROUTING = frozenset({ErrorCode.MOVED, ErrorCode.UNKNOWN, ErrorCode.NOT_LEADER})
WAITING = frozenset({ErrorCode.LATER, ErrorCode.UNAVAILABLE})  # the same one may do it later
HANDLED = ROUTING | WAITING | {ErrorCode.GAP}  # never shown before the deadline

_PLAIN: dict[ErrorCode, type[WoodpeckerError]] = {
    ErrorCode.EXPIRED: ProducerExpired,
    ErrorCode.EXISTS: AlreadyExists,
    ErrorCode.GONE: NotFound,
    ErrorCode.NOT_FOUND: NotFound,
    ErrorCode.CORRUPT: Corrupt,
    ErrorCode.INVALID: InvalidRequest,
    ErrorCode.DENIED: InvalidRequest,
}


class ForeignPosition(OutOfRange, InvalidRequest):
    """The position is another partition's. The manual promises both bases for that."""


class CutOffPosition(OutOfRange):
    """The position is not in the channel's history, usually because of a restore [C1143]."""


def as_error(refusal: Refusal, what: str) -> WoodpeckerError:
    """Of something that was certainly not done, or changes nothing when it is done twice."""
    text = f"{what}: {refusal.message}"
    if refusal.reason == QUOTA:
        return Overloaded(text)
    if refusal.reason == FINISHED:
        return ChannelFinished(text)
    if refusal.reason == FOREIGN and refusal.actual < 0:
        return ForeignPosition(text, earliest=refusal.earliest)
    match refusal.kind:
        case ErrorCode.STALE_PRODUCER | ErrorCode.FENCED:
            return Fenced(text, outcome="not_written")
        case ErrorCode.ABORTED:
            return Aborted(text, reason=refusal.reason)
        case ErrorCode.CONDITION:
            return Conflict(text, actual=refusal.actual)
        case ErrorCode.OUT_OF_RANGE:
            kind = CutOffPosition if refusal.reason == CUT_OFF else OutOfRange
            return kind(text, earliest=refusal.earliest)
    return _PLAIN.get(refusal.kind, Unavailable)(text)


def _cause(refusal: Refusal) -> str:
    """Leave out the outcome of the last attempt to connect, which may contradict the batch's."""
    text = refusal.message.removesuffix("; it is not known whether it took effect")
    text = text.removesuffix("; the outcome of unanswered requests is unknown")
    return text.removesuffix("; nothing was done")


def unwritten(
    refusal: Refusal | None, what: str, timeout_ms: int, obstacle: Refusal | None = None
) -> WoodpeckerError:
    """Of a batch whose deadline has passed, and every sending of which was refused.

    Args:
        obstacle: the last refusal other than GAP that a batch of the same session received.
    """
    late = f"{what}: not written within {timeout_ms / 1000:g} s"
    if refusal is None:
        return NotWritten(f"{late}: the channel's leader was busy or missing; send it again")
    if refusal.kind is ErrorCode.LATER:
        return Overloaded(f"{late}: {refusal.message}")
    # The text of a GAP gives sequence numbers, which tell the caller nothing.
    if refusal.kind is ErrorCode.GAP and obstacle is not None:
        return NotWritten(f"{late}, because an earlier batch was refused: {_cause(obstacle)}")
    return NotWritten(f"{late}: {_cause(refusal)}; send it again")


def unknown(refusal: Refusal | None, what: str) -> WoodpeckerError:
    """Of a batch that may be written; ``refusal``: what its last sending met."""
    because = "its leader has not answered" if refusal is None else _cause(refusal)
    if refusal is not None and refusal.kind is ErrorCode.EXPIRED:
        return ProducerExpired(f"{what}: {because}; it is not known whether it was written")
    if refusal is not None and refusal.kind is ErrorCode.STALE_PRODUCER:
        return Fenced(
            f"{what}: {because}; it is not known whether it was written", outcome="unknown"
        )
    return OutcomeUnknown(f"{what}: {because}; it is not known whether it was written")


def without_advice(error: OutOfRange) -> str:
    """Return why a read was refused, without the words around it that are meant for consumers."""
    return _CONSUMER_WORDS.sub("", str(error))
