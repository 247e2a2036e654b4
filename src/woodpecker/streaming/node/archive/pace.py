"""Shares a node's memory and CPU time between its archive work and its clients."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.metadata.features import KnownLevel

ROUNDS_AT_ONCE = 2
IDLE_SHARE = 0.8  # of the event loop's time, while no producer is active
BUSY_FOR_MS = 1_000.0  # after the last sign of a producer, or of a late round
_LEAST_SLEEP_MS = 1.0


@dataclass(slots=True)
class Share:
    """The part of the event loop's time that one kind of work gets while producers are active.

    Attributes:
        when_late: replaces ``usual`` while the rounds of any log are late.
        free_ms: the time until which all work of this kind rests.
    """

    usual: float
    when_late: float
    free_ms: float = 0.0


class ArchiveBudget:
    """What the leaders of one node share. Together they get at most a quarter of a busy loop.

    Attributes:
        copying: held during a round, which has an object in memory.
        tidying: held while merging or compacting.
        busy_ms, late_ms: the times until which producers count as active, and rounds as late.
        level: lets the idle logs of a store that is not upgraded yet share their looks at it.
    """

    def __init__(self) -> None:
        self.copying = asyncio.Semaphore(ROUNDS_AT_ONCE)
        self.tidying = asyncio.Lock()
        # Copying goes first, because the log cannot be trimmed until it is done.
        self.copying_share = Share(usual=0.1, when_late=0.2)
        self.tidying_share = Share(usual=0.1, when_late=0.05)
        self.busy_ms = self.late_ms = 0.0
        self.level: KnownLevel | None = None

    def note_producer(self, until_ms: float) -> None:
        """Slow down the work of all logs, because producers share the event loop with all."""
        self.busy_ms = max(self.busy_ms, until_ms + BUSY_FOR_MS)


class ArchivePace:
    """Keeps one task to its share of the event loop's time.

    Call ``start`` after waiting for a store, and ``rest`` after at most a few milliseconds of work.

    Args:
        is_busy: whether producers have written to this log in the last second.
        is_late: whether this log's rounds have fallen behind.
    """

    def __init__(
        self,
        runtime: Runtime,
        budget: ArchiveBudget,
        share: Share,
        *,
        is_busy: Callable[[], bool],
        is_late: Callable[[], bool],
    ) -> None:
        self._runtime = runtime
        self._budget = budget
        self._share = share
        self._is_busy = is_busy
        self._is_late = is_late
        self._since_ms = runtime.monotonic_ms()

    def start(self) -> None:
        """Note that work begins now. The time since the last rest was spent waiting."""
        self._since_ms = self._runtime.monotonic_ms()

    async def rest(self) -> None:
        """Let others run, for a time that suits the work since ``start`` or the last rest."""
        budget, share, now_ms = self._budget, self._share, self._runtime.monotonic_ms()
        if self._is_busy():
            budget.note_producer(now_ms)
        if self._is_late():
            budget.late_ms = now_ms + BUSY_FOR_MS
        part = share.when_late if now_ms < budget.late_ms else share.usual
        worked_ms = now_ms - self._since_ms
        share.free_ms = max(share.free_ms, self._since_ms)
        share.free_ms += worked_ms / (part if now_ms < budget.busy_ms else IDLE_SHARE)
        # After a pause of the whole process, the time that passed would count as work.
        share.free_ms = min(share.free_ms, now_ms + BUSY_FOR_MS)
        delay_ms = share.free_ms - now_ms
        await self._runtime.sleep_ms(delay_ms if delay_ms >= _LEAST_SLEEP_MS else 0)
        self.start()
