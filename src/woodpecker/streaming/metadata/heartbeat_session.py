"""The hold of one process on one record: taken once, then a beat every few seconds until somebody else has it.

All writes are compare-and-swaps, decided by what the record then shows. An outage of the metadata store
ends nothing: only a record that is another process's does. Others may change the record meanwhile (an
administrator drains a node); the next beat goes on from what they wrote.

Where the store says itself who lives (``metadata/presence.py``), a beat reads the record and writes nothing. Where
each write costs money beats are rare, and the record says so. Members of the first version would take both for silence:
below their next feature level beats are written as ever.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Generic, TypeVar

from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.metadata.beats import beat_until_lost
from woodpecker.metadata.presence import Presence
from woodpecker.runtime.runtime import Runtime
from woodpecker.runtime.tasks import cancel_and_wait
from woodpecker.streaming.codec.records import Key, alive
from woodpecker.streaming.core.features import ANNOUNCED
from woodpecker.streaming.metadata.features import find_level
from woodpecker.streaming.metadata.store import StreamRecords

BEATS_PER_TTL = 3
RETRY_FIRST_MS, RETRY_LIMIT_MS = 100.0, 1_000.0
GOODBYE_S = 3.0

_log = logging.getLogger("woodpecker.streaming")

R = TypeVar("R")


class HeartbeatSession(Generic[R]):
    """See the module. One event loop.

    Args:
        what: of the record, for the log: "node n1".
        holder: names this process, to be announced: as ``is_mine`` finds it in the record.
        ttl_ms: how long it stays announced after its end.
        is_mine: whether a record is this process's.
        beaten: the record with its next beat, and how long it may stand still (its ``ttl_ms``).
        on_change: the record was found to be changed by somebody else, and still is ours.
        on_lost: it is another process's. Called once, with the reason; nothing is written afterwards.
        beat_ms: between beats, on average.
        slow_ttl_ms: as ``settings.slow_ttl_ms``.
    """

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
    ) -> None:
        self._records = records
        self._runtime = runtime
        self._key = key
        self._what = what
        self._holder = holder.encode()
        self._presence = Presence(records.store, alive(key.path), ttl_ms)
        self._is_mine = is_mine
        self._beaten = beaten
        self._on_change = on_change
        self._on_lost = on_lost
        self._beat_ms = beat_ms
        self._slow_ttl_ms = slow_ttl_ms
        self.ttl_ms = 0  # as last written
        self._record: R | None = None
        self._sent: R | None = None  # the last one that we tried to write
        self._version = ""
        self._is_unsure = False  # what was written last may have taken effect, or the version moved
        self._has_level = False
        self._proven_ms = 0.0
        self._task: asyncio.Task[None] | None = None

    @property
    def record(self) -> R:
        """The record as last written or read."""
        assert self._record is not None, "not taken"
        return self._record

    @property
    def proof_age_ms(self) -> float:
        """Time since the newest beat that was surely written had been sent: nobody saw us silent for longer."""
        return self._runtime.monotonic_ms() - self._proven_ms

    async def take(self, decide: Callable[[R | None], R]) -> R:
        """Make the record this process's, as ``StreamRecords.change`` does, and begin to beat.

        Raises: as ``StreamRecords.change``, and what ``decide`` raises.
        """
        sent_ms = self._runtime.monotonic_ms()
        taken = await self._records.change(self._key, decide)
        self._record, self._version, self._proven_ms = taken.record, taken.version, sent_ms
        self._task = self._runtime.spawn(self._run(), f"beats of {self._what}")
        return taken.record

    async def stop(self, farewell: Callable[[R], R] | None = None) -> None:
        """End the beats; with ``farewell`` leave that record behind, if the metadata store answers soon."""
        await cancel_and_wait(self._task)
        self._task = None
        if self._record is None or farewell is None:
            return
        with contextlib.suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(GOODBYE_S):
                await self._write(farewell)
                await self._presence.end()

    async def _run(self) -> None:
        lost = await beat_until_lost(
            self._runtime,
            self._beat,
            what=self._what,
            beat_ms=lambda: self.ttl_ms / BEATS_PER_TTL or self._beat_ms,
            retry_first_ms=RETRY_FIRST_MS,
            retry_limit_ms=RETRY_LIMIT_MS,
            log=_log,
        )
        self._on_lost(lost)

    async def _beat(self) -> str | None:
        """Show that we live; returns why the record is lost, or None. Raises: try again."""
        if not (await self._is_understood() and await self._presence.show(self._holder)):
            ttl_ms = self._slow_ttl_ms if self._has_level else 0
            lost = await self._write(lambda record: self._beaten(record, ttl_ms))
            self.ttl_ms = ttl_ms
            return lost
        sent_ms = self._runtime.monotonic_ms()
        lost = await self._look_again()
        if lost is None:
            self._proven_ms = sent_ms
        return lost

    async def _is_understood(self) -> bool:
        """Whether all who may watch know announcements; a level is never lowered."""
        if not self._has_level and (self._slow_ttl_ms or self._records.store.can_announce):
            self._has_level = await find_level(self._records) >= ANNOUNCED
        return self._has_level

    async def _write(self, make: Callable[[R], R]) -> str | None:
        """Write what follows the record; returns why that is lost, or None. Raises: try again."""
        while True:
            lost = await self._look_again() if self._is_unsure else None
            if lost is not None:
                return lost
            next_, sent_ms = make(self.record), self._runtime.monotonic_ms()
            self._sent, self._is_unsure = next_, True
            try:
                version = await self._records.put(self._key, next_, expect=self._version)
            except Conflict:
                continue  # somebody else wrote
            self._record, self._version, self._proven_ms = next_, version, sent_ms
            self._is_unsure = False
            return None

    async def _look_again(self) -> str | None:
        """Read the record and go on from it, if it still is ours."""
        seen = await self._records.load(self._key)
        if seen.record is None or seen.version is None:
            return "its record is removed, as after a day of silence, or the metadata store was replaced"
        if not self._is_mine(seen.record):
            return f"its record is another process's: {seen.record}"
        is_changed = seen.record not in (self._record, self._sent)
        self._record, self._version, self._is_unsure = seen.record, seen.version, False
        if is_changed:
            self._on_change(seen.record)
        return None
