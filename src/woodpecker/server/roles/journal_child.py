"""Runs a member's journal, a LogStore node, in a child process (``cli/journal.py``).

The journal syncs small writes in its event loop, and channels have blocked their loop for seconds,
so the two do not share one. The journal stops last, because the channels need it for their final
records. After a failed sync it is not restarted, because nobody knows what its disk holds.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from woodpecker.runtime.runtime import Runtime
from woodpecker.server.child import Child

PROGRAM = "woodpecker.cli.journal"
# The journal of a killed member may still be syncing in the same directory.
START_MS = 30_000.0


class JournalChild(Child):
    """The journal's process.

    Args:
        values: the node's settings by name, as for ``server.roles.logstore.make_settings``.
    """

    def __init__(self, values: Mapping[str, Any], runtime: Runtime) -> None:
        title = f"the journal in {values.get('dir')}"
        super().__init__(title, PROGRAM, msgspec.json.encode(values), runtime)

    async def start(self, *, patience_ms: float = START_MS) -> None:
        """Start the journal. Raises: Unavailable with its error."""
        await super().start(patience_ms=patience_ms)
