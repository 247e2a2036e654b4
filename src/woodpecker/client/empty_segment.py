"""Holds back the first block of a segment that old metadata may have forgotten.

[L43] An empty segment leaves no evidence [L37], so after a restore neither a takeover nor a repair
fences it. If it has been empty for ``RECENT_MS``, its writer reads the manifest before the first
block, and ends unless that shows the segment as open and as its own.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from woodpecker.client.segment_roller import RETRY_MS, BlockSender
from woodpecker.errors import Closed, Unavailable, WoodpeckerError
from woodpecker.runtime.tasks import cancel_and_wait

# An open segment must stay writable while the metadata store is down. Nobody can take the log over
# during that time, and afterwards the block is evidence.
PATIENCE_MS = 2_000


class EmptySegmentCheck:
    """Runs the check for one writer, and then resumes or ends it.

    It is no state of the ``SegmentRoller``, because blocks are also sent while that waits to roll.
    """

    def __init__(self, committer: BlockSender) -> None:
        self._committer = committer
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin the check, unless it is under way."""
        if self._task is None:
            name = f"log {self._committer.name}: empty segment"
            self._task = self._committer.env.runtime.spawn(self._check(), name)
            self._task.add_done_callback(self._on_done)

    async def stop(self) -> None:
        """Cancel the check, because the writer is closing."""
        task, self._task = self._task, None
        await cancel_and_wait(task)

    async def _check(self) -> None:
        chain = self._committer.chain
        patience_ms = min(PATIENCE_MS, chain.options.append_timeout_ms / 2)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(patience_ms / 1000):
                    await self._confirm()
        except WoodpeckerError as error:
            self._committer.end(error)
        else:
            chain.trust_open()

    async def _confirm(self) -> None:
        # The first request after a restore may fail only because its connection is old.
        while True:
            with suppress(Unavailable):
                return await self._committer.chain.confirm_open()
            await self._committer.env.runtime.sleep_ms(RETRY_MS)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if task is not self._task:
            return
        committer, self._task = self._committer, None
        if task.cancelled():
            committer.end(Closed(f"log {committer.name!r}: this writer's task was cancelled"))
        elif (bug := task.exception()) is not None:
            committer.end(committer.broken(bug))
            raise bug
        else:
            committer.kick()
