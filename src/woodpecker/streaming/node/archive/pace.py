"""Shares a node's memory and CPU time between its archive work and its clients."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from woodpecker.runtime.runtime import Runtime

ROUNDS_AT_ONCE = 2
# For each millisecond of work, all archive work of the node rests this long.
BUSY_REST, IDLE_REST = 3.0, 0.25
BUSY_FOR_MS = 1_000.0  # after the last sign of a producer
_LEAST_SLEEP_MS = 1.0


class ArchiveBudget:
    """What the leaders of one node share.

    Attributes:
        copying: held during a round, which has an object in memory.
        tidying: held while merging or compacting.
        free_ms: the time until which archive work rests.
        busy_ms: the time until which producers count as active.
    """

    def __init__(self) -> None:
        self.copying = asyncio.Semaphore(ROUNDS_AT_ONCE)
        self.tidying = asyncio.Lock()
        self.free_ms = 0.0
        self.busy_ms = 0.0


class Pace:
    """Keeps archive work to a quarter of the event loop's time while producers are active.

    Call ``start`` after waiting for a store, and ``rest`` after at most a few milliseconds of work.

    Args:
        is_busy: whether producers have written to this log in the last second.
    """

    def __init__(
        self, runtime: Runtime, budget: ArchiveBudget, is_busy: Callable[[], bool]
    ) -> None:
        self._runtime = runtime
        self._budget = budget
        self._is_busy = is_busy
        self._since_ms = runtime.monotonic_ms()

    def start(self) -> None:
        """Note that work begins now. The time since the last rest was spent waiting."""
        self._since_ms = self._runtime.monotonic_ms()

    async def rest(self) -> None:
        """Let others run, for a time that suits the work since ``start`` or the last rest."""
        budget, now_ms = self._budget, self._runtime.monotonic_ms()
        if self._is_busy():
            budget.busy_ms = now_ms + BUSY_FOR_MS
        rest = BUSY_REST if now_ms < budget.busy_ms else IDLE_REST
        worked_ms = now_ms - self._since_ms
        budget.free_ms = max(budget.free_ms, self._since_ms) + worked_ms * (1 + rest)
        delay_ms = budget.free_ms - now_ms
        await self._runtime.sleep_ms(delay_ms if delay_ms >= _LEAST_SLEEP_MS else 0)
        self.start()
