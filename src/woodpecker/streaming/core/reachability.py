"""Who hears whom: when a process that does not answer counts as gone before its record has stood still for long (pure).

The leader judges the members so, and stand-bys the leader. Who hears nothing may be cut off itself: so the others are
asked, more than half of all must have lost the process, and one that hears it saves it. Else two halves of a network
would depose each other's leader for ever. Of two members neither has a majority: there only the record counts. An error
costs a take-over, never data.
"""

from __future__ import annotations

from collections.abc import Sequence

SILENT_MS = 5_000.0


def is_lost(silent_ms: float, words: Sequence[bool | None]) -> bool:
    """Whether the process counts as gone.

    Args:
        silent_ms: for how long we have tried in vain to reach it.
        words: of each other member, whether it reaches the process; None: no answer.
    """
    members = 2 + len(words)  # with us and the process itself
    return silent_ms >= SILENT_MS and True not in words and 2 * (1 + words.count(False)) > members
