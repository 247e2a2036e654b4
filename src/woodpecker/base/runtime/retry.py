"""Trying again after a pause that grows with each failure."""

import math
from collections.abc import Awaitable, Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import OutcomeUnknown, Unavailable, Unconfirmed

FIRST_MS = 20.0
LIMIT_MS = 2_000.0


def delay_ms(
    attempt: int, chance: float, *, first_ms: float = FIRST_MS, limit_ms: float = LIMIT_MS
) -> float:
    """Exponential delay with full jitter in its upper half.

    Args:
        attempt: 1 for the first repetition.
        chance: uniform in [0, 1), drawn by the caller.
    """
    full = min(limit_ms, first_ms * 2.0 ** min(attempt - 1, 30))
    return full * (0.5 + chance / 2)


class Backoff:
    """Counts the failures of one operation and pauses longer after each.

    The caller keeps the loop, and decides which errors are worth another try and what to raise
    when it gives up.

    Args:
        first_ms: the longest pause after the first failure. It doubles up to ``limit_ms``.
        timeout_ms: the time from now after which ``is_overdue`` is true.

    Attributes:
        failures: the number of pauses so far. Set it to 0 to begin with short pauses again.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        first_ms: float = FIRST_MS,
        limit_ms: float = LIMIT_MS,
        timeout_ms: float | None = None,
    ) -> None:
        self._runtime = runtime
        self._first_ms = first_ms
        self._limit_ms = limit_ms
        self.deadline_ms = math.inf if timeout_ms is None else runtime.monotonic_ms() + timeout_ms
        self.failures = 0

    def is_overdue(self) -> bool:
        """Whether the deadline has been reached."""
        return self._runtime.monotonic_ms() >= self.deadline_ms

    async def pause(self) -> None:
        """Count a failure and sleep. The pause is not cut short at the deadline."""
        self.failures += 1
        chance = self._runtime.random()
        await self._runtime.sleep_ms(
            delay_ms(self.failures, chance, first_ms=self._first_ms, limit_ms=self._limit_ms)
        )


async def with_retries[T](
    runtime: Runtime, attempt: Callable[[], Awaitable[T]], *errors: type[Exception], tries: int
) -> T:
    """Call ``attempt`` until it raises none of ``errors``, at most ``tries`` times.

    Raises: the error of the last try, and any error that is not among ``errors`` at once.
        Unavailable becomes Unconfirmed if an earlier try may have taken effect.
    """
    backoff, is_in_doubt = Backoff(runtime), False
    try:
        for _ in range(tries - 1):
            try:
                return await attempt()
            except errors as error:
                is_in_doubt |= isinstance(error, OutcomeUnknown)
                await backoff.pause()
        return await attempt()
    except Unavailable as error:
        if is_in_doubt:
            raise Unconfirmed(f"an earlier try may have taken effect: {error}") from error
        raise
