"""The heartbeat of a streaming node or coordinator.

If the store has leases (``log/metadata/presence.py``), a heartbeat reads the record and writes nothing.
If each write costs money, heartbeats are rare, and the record says so.
"""

import logging
from collections.abc import Awaitable, Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.log.metadata.beats import Heartbeat
from woodpecker.log.metadata.presence import Presence
from woodpecker.streaming.codec.records import Key, alive
from woodpecker.streaming.metadata.store import StreamRecords

BEATS_PER_TTL = 3
SLOW_BEAT_MS = 3_000


class HeartbeatSession[R](Heartbeat[R]):
    """Takes a record of the streaming service and keeps it fresh. Use it on one event loop.

    Args:
        what: names the holder in the log, for example "node n1".
        holder: the name under which the lease announces this process, as it stands in the record.
        ttl_ms: how long the lease outlives the process.
        is_mine: says whether a record belongs to this process.
        beaten: returns the record with its next heartbeat and the given ``ttl_ms``.
        on_change: is called when somebody else has changed the record and it is still ours.
        on_lost: is called once, with the reason, if the record is lost.
        beat_ms: the average time between heartbeats.
        slow_ttl_ms: the result of ``settings.slow_ttl_ms``.
        recover: is awaited when the record seems lost. It returns whether it has put it back.
        after_beat: is awaited after each heartbeat. If it fails, both are soon repeated.
    """

    LOG = logging.getLogger("woodpecker.streaming")
    RETRY_FIRST_MS, RETRY_LIMIT_MS = 100.0, 1_000.0

    def __init__(
        self,
        records: StreamRecords,
        runtime: Runtime,
        key: Key[R],
        *,
        what: str,
        holder: str,
        ttl_ms: int,
        is_mine: Callable[[R], bool],
        beaten: Callable[[R, int], R],
        on_change: Callable[[R], None],
        on_lost: Callable[[str], None],
        beat_ms: float,
        slow_ttl_ms: int = 0,
        recover: Callable[[], Awaitable[bool]] | None = None,
        after_beat: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        super().__init__(runtime, Presence(records.store, alive(key.path), ttl_ms), what, on_lost)
        self._records = records
        self._key = key
        self._holder = holder.encode()
        self._is_mine = is_mine
        self._beaten = beaten
        self._on_change = on_change
        self._beat_ms = beat_ms
        self._slow_ttl_ms = slow_ttl_ms
        self._recover = recover
        self._after_beat = after_beat
        self.ttl_ms = 0  # as last written
        self._sent: R | None = None  # the last record that we tried to write

    @property
    def proof_age_ms(self) -> float:
        """The time since the last successful heartbeat was sent. No watcher saw a longer gap."""
        return self.beat_age_ms

    @property
    def is_overdue(self) -> bool:
        """Whether the next heartbeat is later than its jitter and a slow request explain."""
        return self.beat_age_ms > 1.25 * self._interval_ms() + SLOW_BEAT_MS

    async def take(self, decide: Callable[[R | None], R]) -> R:
        """Take the record over with ``StreamRecords.change``, and start sending heartbeats.

        Raises: as ``StreamRecords.change``, and what ``decide`` raises.
        """
        sent_ms = self._runtime.monotonic_ms()
        taken = await self._records.change(self._key, decide)
        self._record, self._version, self._proven_ms = taken.record, taken.version, sent_ms
        self._scope.loop(self._run, f"beats of {self._what}")
        return taken.record

    async def stop(self, farewell: Callable[[R], R] | None = None) -> None:
        """Stop the heartbeats, and write the ``farewell`` record if the store answers soon."""
        await self._stop(farewell, check=True)

    def _interval_ms(self) -> float:
        return self.ttl_ms / BEATS_PER_TTL or self._beat_ms

    async def _beat(self) -> str | None:
        while (lost := await self._renew()) is not None:
            if self._recover is None or not await self._recover():
                return lost
        if self._after_beat is not None:
            await self._after_beat()
        return None

    async def _renew(self) -> str | None:
        if await self._presence.show(self._holder):
            return await self._write(lambda _: None, reload=True)
        ttl_ms = self._slow_ttl_ms
        lost = await self._write(lambda old: self._beaten(old, ttl_ms), reload=self._is_unsure)
        self.ttl_ms = ttl_ms
        return lost

    async def _put(self, record: R) -> str:
        self._sent, sent_ms = record, self._runtime.monotonic_ms()
        version = await self._records.put(self._key, record, expect=self._version)
        self._proven_ms = sent_ms
        return version

    async def _reload(self) -> str | None:
        seen = await self._records.load(self._key)
        if seen.record is None or seen.version is None:
            return "its record was removed"
        if not self._is_mine(seen.record):
            return f"its record belongs to another process, or was forgotten: {seen.record}"
        is_changed = seen.record not in (self._record, self._sent)
        self._adopt(seen.record, seen.version)
        if is_changed:
            self._on_change(seen.record)
        return None
