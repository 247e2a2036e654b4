"""Limits on how long a reader retries an unreachable store or waits for missing entries."""

import logging

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Unavailable, WoodpeckerError

PATIENCE_MS = 60_000
LIMIT_MS = 5_000.0
# Warn only after this many failures. The first ones are often a race with a background job.
WARN_AFTER = 3

_log = logging.getLogger("woodpecker.reader")


class RetryBudget:
    """Backs off after consecutive failures, and gives up when they last too long.

    Args:
        what: names the operation in log messages.
        bound_ms: give up after this time without a success. None, used by readers that follow the
            tail, means never.
    """

    def __init__(self, runtime: Runtime, what: str, bound_ms: int | None) -> None:
        self._runtime = runtime
        self._what = what
        self._bound_ms = bound_ms
        self._since_ms: float | None = None  # first failure after the last success
        self._backoff = Backoff(runtime, limit_ms=LIMIT_MS)

    def success(self) -> None:
        """Reset the budget and the backoff after a success."""
        if self._backoff.failures > WARN_AFTER:
            _log.info("%s: succeeded after %d failed tries", self._what, self._backoff.failures)
        self._since_ms = None
        self._backoff.failures = 0

    async def back_off(self, error: WoodpeckerError) -> None:
        """Back off after ``error``. Raises: ``error``, once the budget is used up."""
        now_ms = self._runtime.monotonic_ms()
        if self._since_ms is None:
            self._since_ms = now_ms
        if self._backoff.failures == WARN_AFTER:
            _log.warning("%s: %s; still trying", self._what, error)
        if self._bound_ms is not None and now_ms - self._since_ms >= self._bound_ms:
            raise error
        await self._backoff.pause()


class Waiting:
    """Limits how long a reader that does not follow the tail waits for missing entries."""

    def __init__(self, runtime: Runtime, what: str, bound_ms: int | None) -> None:
        self._runtime = runtime
        self._what = what
        self._bound_ms = bound_ms
        self._since_ms = runtime.monotonic_ms()

    def progress(self) -> None:
        """Restart the timeout, because the reader has advanced."""
        self._since_ms = self._runtime.monotonic_ms()

    def check(self, seq: int) -> None:
        """Raise Unavailable if entries known to be written have been unreadable for too long."""
        waited_ms = self._runtime.monotonic_ms() - self._since_ms
        if self._bound_ms is not None and waited_ms >= self._bound_ms:
            raise Unavailable(
                f"{self._what}: entries from seq {seq} were written but could not be read for "
                f"{waited_ms / 1000:.0f} s; try again, or open a writer to recover the log"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Patience:
    """When a reader gives up on entries that are known to be written.

    Attributes:
        limit_ms: for how long every attempt may fail.
        outwaits_outages: whether failures of the bucket or the metadata are exempt. Those end by
            themselves, while a journal or a buffer may wait for the user to start or connect it.
    """

    limit_ms: float
    outwaits_outages: bool


class Stall:
    """Applies a ``Patience`` to the attempts of one reader. Without one, it never gives up."""

    def __init__(self, runtime: Runtime, what: str, patience: Patience | None) -> None:
        self._runtime = runtime
        self._what = what
        self._patience = patience
        self._since_ms: float | None = None
        self.has_given_up = False

    def progress(self) -> None:
        """Forget the failed attempts, because the reader has advanced."""
        self._since_ms = None

    def failed(self, seq: int, reason: str, *, is_outage: bool) -> None:
        """Count an attempt. Raises: Unavailable: they have failed for too long."""
        patience = self._patience
        if patience is None or (is_outage and patience.outwaits_outages):
            self._since_ms = None
            return
        now_ms = self._runtime.monotonic_ms()
        if self._since_ms is None:
            self._since_ms = now_ms
        if now_ms - self._since_ms >= patience.limit_ms:
            self.has_given_up = True
            raise Unavailable(
                f"{self._what} could not be read from seq {seq} on for "
                f"{patience.limit_ms / 1000:.0f} s, because {reason}"
            )
