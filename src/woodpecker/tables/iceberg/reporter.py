"""Stores a sink's reports in its subscription. ``core/reports.py`` describes them."""

import asyncio
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.tables.iceberg.core import reports
from woodpecker.tables.iceberg.core.progress import SinkProgress
from woodpecker.tables.iceberg.core.reports import Report, State, Tally
from woodpecker.tables.iceberg.ports import Topic

# A heartbeat is a write to the log, so it is about as rare as a commit.
HEARTBEAT_S = range(10, 301)
LOOK_MS = 10_000.0
LAST_REPORT_S = 3.0


class Reporter:
    """A report that cannot be stored is dropped, because the next one replaces it anyway.

    Attributes:
        progress: the newest that the sink has seen, or None while it knows no table of its own.
    """

    def __init__(self, runtime: Runtime, topic: Topic, commit_after_s: float) -> None:
        self.progress: SinkProgress | None = None
        self._runtime = runtime
        self._topic = topic
        self._every_s = min(max(int(commit_after_s), HEARTBEAT_S[0]), HEARTBEAT_S[-1])
        self._writing = asyncio.Lock()

    async def tell(self, state: State, reason: str = "") -> None:
        """Replace the report, unless the subscription is missing."""
        async with self._writing:
            with suppress(WoodpeckerError):
                progress = self.progress
                if progress and await self._topic.holder(progress.subscription) is not None:
                    await self._write(progress.subscription, state, progress.tally, reason)

    async def tell_of_stop(self, reason: str) -> None:
        """Like ``tell``, but do not keep a sink from ending if the service is unreachable."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_REPORT_S):
                await self.tell("stopped", reason)

    async def send_heartbeats(self) -> None:
        """Renew the report in time, and soon after a second sink has reported its own end."""
        while True:
            await self._runtime.sleep_ms(LOOK_MS)
            async with self._writing:
                with suppress(WoodpeckerError):
                    await self._renew()

    async def _renew(self) -> None:
        progress = self.progress
        if not progress or (holder := await self._topic.holder(progress.subscription)) is None:
            return
        found = reports.decode(holder)
        due_s = found.at_s + found.every_s if found and found.state == "running" else 0
        if self._runtime.now_us() // 1_000_000 >= due_s:
            # A second sink may have committed more.
            await self._write(progress.subscription, "running", (found or progress).tally)

    async def _write(self, subscription: str, state: State, tally: Tally, reason: str = "") -> None:
        at_s = self._runtime.now_us() // 1_000_000
        report = Report(state=state, at_s=at_s, every_s=self._every_s, tally=tally, reason=reason)
        await self._topic.set_holder(subscription, reports.encode(report))
