"""Keeps messages that became dead letters from expiring while a backup may still need them [C133].

A restore sends such a letter again, and needs the original message for that.
"""

from woodpecker import Log
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.records import QueueRow
from woodpecker.streaming.core.removal import NOT_HELD
from woodpecker.streaming.core.tables.queues import first_needed

ASK_AGAIN_MS = 5_000.0


class DeadLetterHolds:
    """Holds a channel's messages after each dead letter, until it is known that no backup runs.

    One request to the store answers that for all channels of the log. It is made only when
    something is about to expire in a channel with new dead letters.
    """

    def __init__(self, log: Log, fold: Fold, runtime: Runtime) -> None:
        self._log = log
        self._fold = fold
        self._runtime = runtime
        # By vcid, the queues as they were at the last moment when no backup was running.
        self._released: dict[int, list[QueueRow]] = {}
        self._ask_at_ms = runtime.monotonic_ms()

    def lowest(self, vcid: int) -> int:
        """Return the offset from which the channel's messages are held, or ``NOT_HELD``."""
        now, before = self._queues_of(vcid), self._released.get(vcid, [])
        if not any(row.dead for row in now):
            return NOT_HELD
        if [row.generation for row in now] != [row.generation for row in before]:
            return 0
        pairs = zip(before, now, strict=True)
        return min(
            (first_needed(old) for old, new in pairs if new.dead != old.dead), default=NOT_HELD
        )

    def _queues_of(self, vcid: int) -> list[QueueRow]:
        return [row for row in self._fold.queues.of_channel(vcid) if row.settings.dead_letters]

    async def is_backup_running(self) -> bool:
        """Return whether a backup holds the log now. Raises: Unavailable."""
        return await self._log.is_held()

    async def release(self, vcid: int) -> None:
        """End the holds if the channel has one and no backup is running. Raises: Unavailable."""
        if self.lowest(vcid) == NOT_HELD or self._runtime.monotonic_ms() < self._ask_at_ms:
            return
        rows = {channel: self._queues_of(channel) for channel, _ in self._fold.queues}
        if await self.is_backup_running():
            self._ask_at_ms = self._runtime.monotonic_ms() + ASK_AGAIN_MS
        else:
            self._released = rows
