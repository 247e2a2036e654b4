"""The pure rules for when a node that is gone is forgotten, and when it may return [C401].

A member without a journal holds nothing, so nobody needs to wait for it. A journal may hold
acknowledged messages, so its member stays in sight for a day. Only the node's record is ever
removed, and a node without a record counts as gone, so no message depends on this rule.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.records import NodeRecord

DEPARTED_MS = 60_000.0
# A running member that cannot reach the store looks gone to a new coordinator.
SICK_MS = 600_000.0
FORGET_MS = 24 * 3_600_000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Absence:
    """What is known about a node that is gone.

    Attributes:
        gone_ms: for how long it has been gone.
        silent_ms: for how much of that time it has sent no heartbeat either.
        has_journal: whether its member has one, or None until that has been looked up.
        leads: whether a log is still assigned to it.
        may_return: whether it is a worker that its member will restart.
        is_sick: whether it was sick, and nothing proves that its process has ended.
    """

    record: NodeRecord
    gone_ms: float
    silent_ms: float
    has_journal: bool | None
    leads: bool
    may_return: bool
    is_sick: bool


def is_dispensable(absence: Absence) -> bool:
    """Return whether the cluster has no reason to wait for this node."""
    is_awaited = absence.record.frozen or absence.leads or absence.may_return
    return absence.has_journal is False and not is_awaited


def should_forget(absence: Absence) -> bool:
    """Return whether the node's record should be removed now."""
    record = absence.record
    if absence.gone_ms >= FORGET_MS:
        return not record.frozen
    # A script that drains and stops a member runs `node forget` next, which must still find it.
    has_left = not (record.is_up or record.draining)
    patience_ms = SICK_MS if absence.is_sick else DEPARTED_MS
    return is_dispensable(absence) and (has_left or absence.silent_ms >= patience_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class Affiliation:
    """What a node belongs to.

    Attributes:
        store_id: the id in the store's marker, or "" if there is none.
        member: for an added worker, its member's incarnation, or "" while that is forgotten.
    """

    store_id: str
    member: str


def obstacle_to_return(record: NodeRecord, first: Affiliation, now: Affiliation, level: int) -> str:
    """Say why a forgotten node must stop although its name is free, or return ""."""
    if now.store_id != first.store_id:
        return "the store's metadata was removed or replaced"
    if level > record.features_max:
        return f"the cluster went to feature level {level} in its absence: upgrade this member"
    if now.member and now.member != first.member:
        return "another process has taken the name of its member"
    return ""
