"""The pure rule for declaring an unreachable process gone before its session has expired.

The active coordinator applies it to the members, and standby coordinators apply it to the active
one. A process that gets no response may itself be cut off, so it asks the others. More than half of
all members must have lost contact with the suspect, and none may report reaching it. Otherwise the
two halves of a partitioned network would depose each other's coordinator forever.

With two members there is no such majority, so only the session record counts. A wrong decision
costs a failover, but never data.
"""

from collections.abc import Sequence

SILENT_MS = 5_000.0


def is_lost(silent_ms: float, words: Sequence[bool | None]) -> bool:
    """Return whether the process counts as gone.

    Args:
        silent_ms: how long we have tried to reach it without success.
        words: for each other member, whether it reaches the process, or None if it did not respond.
    """
    members = 2 + len(words)  # with us and the process itself
    return silent_ms >= SILENT_MS and True not in words and 2 * (1 + words.count(False)) > members
