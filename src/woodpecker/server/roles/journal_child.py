"""Runs a member's journal, a LogStore node, in a child process (``cli/journal.py``).

The journal syncs small writes in its event loop, and channels have blocked their loop for seconds,
so the two do not share one. The journal stops last, because the channels need it for their final
records. After a failed sync it is not restarted, because nobody knows what its disk holds.
"""

import asyncio
import logging
from collections.abc import Mapping
from http.client import HTTPException
from typing import Any

import msgspec

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.server.child import Child

PROGRAM = "woodpecker.cli.journal"
# The journal of a killed member may still be syncing in the same directory.
START_MS = 30_000.0
CHECK_MS = 2_000.0
# This is less than the time after which the journal's HTTP thread answers for a blocked loop.
ANSWER_S = 1.5
SILENT_CHECKS = 4
SILENT = "it does not respond, so its disk may hang: check the disk"

_log = logging.getLogger("woodpecker.server")


class JournalChild(Child):
    """The journal's process.

    Args:
        values: the node's settings by name, as for ``server.roles.logstore.make_settings``.
    """

    def __init__(self, values: Mapping[str, Any], runtime: Runtime) -> None:
        title = f"the journal in {values.get('dir')}"
        super().__init__(title, PROGRAM, msgspec.json.encode(values), runtime)
        self._trouble = ""

    @property
    def waits_for(self) -> str:
        """The reason why the journal is not running or cannot write, or ""."""
        return super().waits_for or self._trouble

    async def start(self, *, patience_ms: float = START_MS) -> None:
        """Start the journal. Raises: Unavailable with its error."""
        await super().start(patience_ms=patience_ms)
        self._scope.loop(self._check, f"check {self.title}")

    async def _check(self) -> None:
        """Follow the journal's readiness from outside, as a hanging sync can block its loop."""
        silent = 0
        while True:
            await self._runtime.sleep_ms(CHECK_MS)
            address = self._word.http
            why_not = await asyncio.to_thread(_why_not_ready, address) if address else ""
            silent = silent + 1 if why_not == SILENT else 0
            if 0 < silent < SILENT_CHECKS:
                continue
            if silent == SILENT_CHECKS:
                _log.error("%s: %s", self.title, SILENT)
            self._trouble = why_not and f"{self.title} is not ready: {why_not}"


def _why_not_ready(address: str) -> str:
    try:
        try:
            open_directly(f"http://{address}/readyz", timeout_s=ANSWER_S).close()
        except StatusError as refusal:
            return refusal.body.decode(errors="replace").strip()
    except OSError, HTTPException:
        return SILENT
    return ""
