"""Who may start on a store where others may live, and under which name (pure).

Members of a cluster find one another through the records of the store. A record outlives its process, so whoever
wants a name first asks the address on record.

[C40] No process that lives loses its name to a member. An answer of that very process settles it, and so does a
refused connection. After silence the record itself is watched: a living process rewrites it within a session. A
loopback address means another machine to each, so there only an answer counts. The name is then taken by a
compare-and-swap over the record that was judged, and written again by whoever begins to answer.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from itertools import count

NAME = "member-"


class Manner(StrEnum):
    """How a process takes part."""

    ALONE = "alone"  # `up` without --advertise: a whole service
    MEMBER = "member"  # `up --advertise`
    ROLE = "role"  # `node serve` and the like


class Answer(StrEnum):
    """What came back from the address on record."""

    ITSELF = "itself"
    ANOTHER = "another"  # a process that is not the one on record, or has another store
    REFUSED = "refused"  # nobody listens
    SILENT = "silent"


class MemberPresence(StrEnum):
    """Of a process on record."""

    LIVES = "lives"
    GONE = "gone"
    UNSURE = "unsure"  # look again later


def standing(
    *, is_up: bool, answer: Answer, is_far_loopback: bool, still_ms: float, session_ms: float
) -> MemberPresence:
    """Whether the process on record lives.

    Args:
        is_up: it has not said goodbye.
        is_far_loopback: its address is a loopback address that may be another machine's.
        still_ms: for how long its record was seen unchanged.
    """
    if not is_up:
        return MemberPresence.GONE
    if answer is Answer.ITSELF:
        return MemberPresence.LIVES
    if answer in (Answer.REFUSED, Answer.ANOTHER) and not is_far_loopback:
        return MemberPresence.GONE
    return MemberPresence.GONE if still_ms >= session_ms else MemberPresence.UNSURE


def obstacle(newcomer: Manner, there: Manner) -> str:
    """Why a process may not start beside one that lives, and what to do; "": it may."""
    if newcomer is Manner.ALONE and there is Manner.MEMBER:
        return "members of a cluster serve this store: add --advertise to join them"
    if newcomer is Manner.MEMBER and there is Manner.ALONE:
        return "a `woodpecker up` without --advertise serves this store: start that one again with --advertise first"
    return ""


def free_name(taken: Collection[str]) -> str:
    """The lowest ``member-N`` that nobody has. ``taken``: of processes that may live, and of all journals."""
    return next(name for number in count(1) if (name := f"{NAME}{number}") not in taken)
