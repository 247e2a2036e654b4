"""What copiers store about the health of a mirror, for commands, the console and the metrics.

A partition's health is stored and sent as one number, its *code*. The field for it is called
``complete_ms``, because release 6b252928 had only times. Read it with ``decode``.

- 0 or ``BEGUN``: the first copy has not caught up yet.
- Any other code below ``FIRST_TIME_MS`` is a *mark*: the copy has passed a hole that may have held
  a tombstone, and its keys must be compared with the source's [C281].
- A higher code is the last time at which the copy had all that the source had committed.

A release that takes all codes for times finds the others very old, which is the safe side.
"""

from collections.abc import Iterable
from typing import NamedTuple

# This attribute of a topic holds the reason for which it is no longer copied.
STOPPED = "woodpecker.mirror.stopped"
BEGUN = 1
FIRST_TIME_MS = 10**12
# A copier renews the time once a minute, so this leaves room for a restart.
LATE_MS = 300_000


class Health(NamedTuple):
    """What is known about the copy of one partition.

    Attributes:
        complete_ms: When it last had all that the source had committed, or 0 if that is unknown.
        is_marked: Whether its keys must be compared with the source's.
    """

    complete_ms: int = 0
    is_marked: bool = False


def stop_reason_of(attributes: Iterable[tuple[str, str]]) -> str:
    """Return why a mirrored topic is no longer copied, or ""."""
    return dict(attributes).get(STOPPED, "")


def mark_for(end: int) -> int:
    """Return the mark for holes below this offset. A copier tells by it whether there are new ones."""
    return BEGUN + 1 + end % (FIRST_TIME_MS - BEGUN - 1)


def decode(code: int) -> Health:
    """Return what a stored code says."""
    if code >= FIRST_TIME_MS:
        return Health(complete_ms=code)
    return Health(is_marked=code > BEGUN)


def last_complete_ms(partitions: Iterable[Health]) -> int:
    """Return when a topic was last complete, or 0 if that is unknown."""
    return min((health.complete_ms for health in partitions), default=0)
