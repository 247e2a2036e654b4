"""The error responses of nodes and coordinators, and the exception that carries them."""

from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass

NOBODY = "nobody"  # the ``Refusal.reason`` when no connection could be made
LOGIN_OVER = "login over"  # the ``Refusal.reason`` when a token is refused and cannot be renewed
TABLE_FULL = (
    "table full"  # the ``Refusal.reason`` when a log has too many producers or transactions
)
SERVER_BUG = "server bug"  # the ``Refusal.reason`` when a batch fails the check before its write
GROWN = "grown"  # a reason of INVALID, which sets ``actual`` to the new number of partitions
CONDITIONAL = "conditional"  # a reason of INVALID and DENIED: only the conditions are at fault
STRAY_KEY = "stray key"  # a reason of INVALID, which sets ``actual`` to the number of partitions
FINISHED = "finished"  # a reason of INVALID and ABORTED: the channel takes no more messages
FOREIGN = "foreign position"  # a reason of INVALID, which also sets ``earliest``
MEMBERS_ONLY = "members only"  # a reason of DENIED: the request needs a member's signature
ERASING = "erasing"  # a reason of LATER: the deletion is done, and the caller waits for its erasure
CUT_OFF = "cut off"  # a reason of OUT_OF_RANGE: the position is not in this log's history


class ErrorCode(StrEnum):
    """Classifies a refusal by what the caller should do next."""

    MOVED = "moved"  # wrong node, incarnation or term: get a newer map and retry
    LATER = "later"  # wait for ``after_ms`` and retry
    UNKNOWN = "unknown"  # route again, and retry with the same id, epoch and sequence
    GAP = "gap"  # send again from ``expected``
    STALE_PRODUCER = "stale_producer"
    EXPIRED = "expired"  # the outcome is unknown
    ABORTED = "aborted"  # run the whole transaction again
    CONDITION = "condition"
    GONE = "gone"
    INVALID = "invalid"
    DENIED = "denied"
    OUT_OF_RANGE = "out_of_range"
    FENCED = "fenced"  # the cursor has a newer generation
    CORRUPT = "corrupt"
    NOT_FOUND = "not_found"
    EXISTS = "exists"
    NOT_LEADER = "not_leader"  # the coordinator is at ``address``
    UNAVAILABLE = "unavailable"  # an underlying store is unreachable; nothing was changed


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """An error response, with the details that its code needs.

    ``message`` says what happened, to what, and what to do about it.
    """

    kind: ErrorCode
    message: str
    term: int = 0  # MOVED: the newest term known
    address: str = ""  # MOVED: a hint; NOT_LEADER: where the coordinator is
    after_ms: int = 0  # LATER
    expected: int = -1  # GAP: the sequence number that must come next
    actual: int = -1  # CONDITION
    earliest: int = -1  # OUT_OF_RANGE: the earliest seq that can be read
    reason: str = ""  # ABORTED, and INVALID where a caller has to know


class Refused(Exception):
    """Carries a refusal through drivers and transports. Users see ``woodpecker.errors`` instead."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.message)
        self.refusal = refusal


def other_number(name: str, vcid: int, wanted: int) -> str:
    """Say that a request was meant for an earlier channel of this name."""
    return (
        f"channel {name!r} has the number {vcid}, not {wanted}, so it may have been "
        "deleted and created again; nothing was changed"
    )
