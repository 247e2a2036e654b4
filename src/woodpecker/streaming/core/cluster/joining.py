"""Pure rules for whether a process may start on a shared store, and under which name.

Members of a cluster find each other through records in the store. A record outlives its process, so
a process that wants a name first probes the recorded address.

A live process never loses its name to a member [C40]. A response from that same process proves it
alive, and a refused connection proves it gone. If there is no response, the record is watched
instead, because a live process rewrites it within a session. A loopback address may belong to
another machine, so a refused connection proves nothing there. The name is then taken by a
compare-and-swap on the record that was examined, and the record is written again once the new
process starts serving.
"""

from collections.abc import Collection
from enum import StrEnum
from itertools import count

NAME = "member-"


class Manner(StrEnum):
    """The way in which a process takes part in serving a store."""

    ALONE = "alone"  # `up` without --advertise: a whole service
    MEMBER = "member"  # `up --advertise`
    ROLE = "role"  # `node serve` and the like


class Answer(StrEnum):
    """The result of probing the address in a process's record."""

    ITSELF = "itself"
    ANOTHER = "another"  # a process that is not the one on record, or has another store
    REFUSED = "refused"  # nobody listens
    SILENT = "silent"


class MemberPresence(StrEnum):
    """Whether the process that a record describes is still alive."""

    LIVES = "lives"
    GONE = "gone"
    UNSURE = "unsure"  # look again later


def standing(
    *, is_up: bool, answer: Answer, is_far_loopback: bool, still_ms: float, session_ms: float
) -> MemberPresence:
    """Decide whether the process that a record describes is alive.

    Args:
        is_up: its record does not show a clean shutdown.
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
    """Return why a process may not start alongside a live one and what to do, or "" if it may."""
    if newcomer is Manner.ALONE and there is Manner.MEMBER:
        return "members of a cluster serve this store: add --advertise to join them"
    if newcomer is Manner.MEMBER and there is Manner.ALONE:
        return "a `woodpecker up` without --advertise serves this store: restart it with --advertise first"
    return ""


def free_name(taken: Collection[str]) -> str:
    """Return the lowest ``member-N`` not ``taken`` by a possibly live process or by a journal."""
    return next(name for number in count(1) if (name := f"{NAME}{number}") not in taken)
