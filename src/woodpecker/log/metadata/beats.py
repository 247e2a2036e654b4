"""The heartbeat with which a process keeps its record in the metadata store.

LogStore nodes, streaming nodes and the coordinator all use it. Every write is a compare-and-swap.
After a conflict or an unknown outcome, the record is read again to see whose it is. Others may have
changed it, for example to drain a node, and the next heartbeat then builds on their change.

An outage of the metadata store does not end a session. It ends only if another process takes the
record over, or if the record disappears and the subclass does not write it again.
"""

import asyncio
import contextlib
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import ClassVar

from woodpecker.base.runtime.retry import delay_ms, with_retries
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Conflict, OutcomeUnknown, WoodpeckerError
from woodpecker.log.metadata.presence import Presence

GOODBYE_S = 3.0
GOODBYE_TRIES = 3
FAILURES_OF_AN_OUTAGE = 3


class Heartbeat[R](ABC):
    """Renews one record until it is stopped or the record is lost. Use it on one event loop.

    A subclass says how its kind of record is read and written, and what a heartbeat contains.

    Args:
        what: names the holder in the log, for example "node n1".
        on_lost: is called once, with the reason, when the record is lost.
    """

    LOG: ClassVar[logging.Logger]
    RETRY_FIRST_MS: ClassVar[float]
    RETRY_LIMIT_MS: ClassVar[float]

    def __init__(
        self, runtime: Runtime, presence: Presence, what: str, on_lost: Callable[[str], None]
    ) -> None:
        self._runtime = runtime
        self._presence = presence
        self._what = what
        self._on_lost = on_lost
        self._record: R | None = None
        self._version = ""
        # The last write has failed or has an unknown outcome, so ``_version`` may be stale.
        self._is_unsure = False
        self._proven_ms = 0.0
        # Why several heartbeats in a row have failed, or "".
        self.fault = ""
        self._scope = Scope(runtime)

    @property
    def record(self) -> R:
        """The record as it was last written or read."""
        assert self._record is not None, "not registered"
        return self._record

    @property
    def beat_age_ms(self) -> float:
        """The time since the last successful heartbeat. It grows during an outage of the store."""
        return self._runtime.monotonic_ms() - self._proven_ms

    @abstractmethod
    def _interval_ms(self) -> float:
        """Return the average time between two heartbeats."""

    @abstractmethod
    async def _beat(self) -> str | None:
        """Send one heartbeat. Return why the record is lost, or None. Errors lead to a retry."""

    @abstractmethod
    async def _reload(self) -> str | None:
        """Read the record and ``_adopt`` it if it is still ours. Otherwise return why it is not."""

    @abstractmethod
    async def _put(self, record: R) -> str:
        """Write the record over ``_version``, update ``_proven_ms``, and return the new version."""

    def _adopt(self, record: R, version: str) -> None:
        self._record, self._version, self._is_unsure = record, version, False

    async def _run(self) -> None:
        """Send heartbeats at jittered intervals, and retry a failed one sooner."""
        failures, lost = 0, None
        while lost is None:
            pause_ms = self._interval_ms() * (0.75 + self._runtime.random() / 2)
            if failures:
                first_ms, limit_ms = self.RETRY_FIRST_MS, self.RETRY_LIMIT_MS
                chance = self._runtime.random()
                pause_ms = delay_ms(failures, chance, first_ms=first_ms, limit_ms=limit_ms)
            await self._runtime.sleep_ms(pause_ms)
            try:
                lost = await self._beat()
                failures, self.fault = 0, ""
            except WoodpeckerError as error:
                failures += 1
                if failures == 1:
                    self.LOG.warning("%s cannot renew its record: %s", self._what, error)
                if failures >= FAILURES_OF_AN_OUTAGE:
                    self.fault = str(error)
        self.LOG.error("%s stops: %s", self._what, lost)
        self._on_lost(lost)

    async def _write(self, make: Callable[[R], R | None], *, reload: bool) -> str | None:
        """Write what ``make`` derives from the record. Return why the record is lost, or None.

        If ``make`` returns None, nothing is written, and the read counts as the heartbeat.
        """
        while True:
            began_ms = self._runtime.monotonic_ms()
            if reload and (lost := await self._reload()) is not None:
                return lost
            wanted = make(self.record)
            if wanted is None:
                self._proven_ms = began_ms
                return None
            self._is_unsure = reload = True
            with contextlib.suppress(Conflict):
                self._adopt(wanted, await self._put(wanted))
                return None

    async def _stop(self, farewell: Callable[[R], R | None] | None, *, check: bool) -> None:
        """Stop the heartbeats, and write the ``farewell`` record if the store answers soon.

        With ``check``, a write whose outcome is unknown is looked up before the next one is tried.
        """
        await self._scope.clear()
        if self._record is None or farewell is None:
            return
        with contextlib.suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(GOODBYE_S):
                # Without the farewell, a successor has to wait until the session times out.
                await with_retries(
                    self._runtime,
                    lambda: self._write(farewell, reload=check and self._is_unsure),
                    OutcomeUnknown,
                    tries=GOODBYE_TRIES,
                )
                await self._presence.end()
