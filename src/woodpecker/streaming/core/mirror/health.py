"""What copiers store about the health of a mirror, for commands, the console and the metrics.

A partition's ``complete_ms`` is the last time at which its copy had all that the source had
committed. Values below ``FIRST_TIME_MS`` are not times:

- 0 or ``BEGUN``: the first copy has not caught up yet.
- Any other is a *mark*: the copy has passed a hole that may have held a tombstone, and its keys
  must be compared with the source's [C281].

A release that takes these values for times finds them very old, which is the safe side.
"""

from __future__ import annotations

from collections.abc import Iterable

# This attribute of a topic holds the reason for which it is no longer copied [C283].
STOPPED = "woodpecker.mirror.stopped"
BEGUN = 1
FIRST_TIME_MS = 10**12
# A copier renews the time once a minute, so this leaves room for a restart.
LATE_MS = 300_000


def stop_reason_of(attributes: Iterable[tuple[str, str]]) -> str:
    """Return why a mirrored topic is no longer copied, or ""."""
    return dict(attributes).get(STOPPED, "")


def mark_for(end: int) -> int:
    """Return the mark for holes below this offset. A copier tells by it whether there are new ones."""
    return BEGUN + 1 + end % (FIRST_TIME_MS - BEGUN - 1)


def is_mark(complete_ms: int) -> bool:
    """Return whether a stored value says that the partition's keys must be checked."""
    return BEGUN < complete_ms < FIRST_TIME_MS


def time_of(complete_ms: int) -> int:
    """Return the time in a stored value, or 0 if it has none."""
    return complete_ms if complete_ms >= FIRST_TIME_MS else 0


def last_complete_ms(stored: Iterable[int]) -> int:
    """Return when a topic was last complete from its partitions' values, or 0 if that is unknown."""
    return time_of(min(stored, default=0))
