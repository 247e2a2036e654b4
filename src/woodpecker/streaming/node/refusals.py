"""Translates errors of the log into refusals, which tell a client what to do next."""

from woodpecker.errors import (
    Conflict,
    Corrupt,
    Fenced,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    OutOfRange,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.core.refusals import ErrorCode, Refusal

_CLASSES: tuple[tuple[type[WoodpeckerError], ErrorCode], ...] = (
    (Corrupt, ErrorCode.CORRUPT),
    (OutOfRange, ErrorCode.OUT_OF_RANGE),
    (StoreRefused, ErrorCode.UNAVAILABLE),
    (InvalidRequest, ErrorCode.INVALID),
    (NotFound, ErrorCode.NOT_FOUND),
    (Conflict, ErrorCode.LATER),
    (OutcomeUnknown, ErrorCode.UNKNOWN),
    (Unavailable, ErrorCode.UNAVAILABLE),
    (Fenced, ErrorCode.FENCED),
)


def refusal_from(error: WoodpeckerError) -> Refusal:
    """Return the refusal that corresponds to an error, or UNKNOWN if none does."""
    kind = next((kind for type_, kind in _CLASSES if isinstance(error, type_)), ErrorCode.UNKNOWN)
    earliest = error.earliest if isinstance(error, OutOfRange) else None
    return Refusal(kind=kind, message=str(error), earliest=-1 if earliest is None else earliest)
