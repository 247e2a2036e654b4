"""Lets concurrent ownership checks of one writer share their reads of the manifest."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait, mark_error_seen


class OwnershipCheck:
    """Runs ``owns`` once for all callers that arrive before it starts. Use it on one event loop."""

    def __init__(self, runtime: Runtime, owns: Callable[[], Coroutine[Any, Any, bool]]) -> None:
        self._runtime = runtime
        self._owns = owns
        self._read: asyncio.Task[bool] | None = None
        self._is_closed = False

    async def ask(self) -> bool:
        """Return the result of a read that starts after this call, even after ``close``."""
        under_way = self._read
        if under_way is not None and not under_way.done():
            await asyncio.gather(asyncio.shield(under_way), return_exceptions=True)
        if not self._is_closed:
            if self._read is under_way:
                self._read = self._runtime.spawn(self._owns(), "still_owner")
                self._read.add_done_callback(mark_error_seen)
            assert self._read is not None
            try:
                return await asyncio.shield(self._read)
            except asyncio.CancelledError:
                caller = asyncio.current_task()
                if not self._is_closed or (caller is not None and caller.cancelling()):
                    raise
        # Closing cancels the shared read, and nothing would cancel one that starts afterwards.
        return await self._owns()

    async def close(self) -> None:
        """Cancel the shared read. From now on, each caller reads in its own task."""
        self._is_closed = True
        await cancel_and_wait(self._read)
