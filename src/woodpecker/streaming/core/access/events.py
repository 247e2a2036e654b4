"""What the audit trail tells, and how it lies in its logs. Pure."""

import json
from dataclasses import asdict

from woodpecker.base.lazy_dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """One line of the trail.

    Attributes:
        who: ``user ann``, ``a member``, ``a stranger``, or who ran a command.
        host: where he asked from; "": not known.
        what: what he did, or wanted to do.
        name: of what: a channel, a node, a user.
        refused: why it was not done; "": it was.
        count: how often since the last such line.
        reason: the cause of a trouble that a member has found.
    """

    who: str
    what: str
    name: str = ""
    host: str = ""
    refused: str = ""
    at_us: int = 0
    count: int = 1
    reason: str = ""


def written(event: Event) -> bytes:
    """As it lies in the log."""
    return json.dumps(asdict(event), ensure_ascii=False).encode()


def read(payload: bytes) -> Event:
    """One written by any version: members it does not know are left out."""
    found = json.loads(payload)
    return Event(**{name: found[name] for name in Event.__slots__ if name in found})
