"""Throttles background work."""

from woodpecker.base.runtime.runtime import Runtime

STEP_BYTES, HURRIED_STEP_BYTES = 256 << 10, 1 << 20
LEAST_BYTES = 32 << 10  # a smaller piece of work takes about as long as one of this size
REST_SHARE = 2.0  # the length of a pause, as a multiple of the time worked
REST_LIMIT_MS = 10.0  # slower work is itself waiting for something, and delays nobody


class Pace:
    """Pauses after each step of work, to leave the event loop, the CPU and the disk to others.

    Args:
        is_hurried: the result is needed soon, so only yield to the event loop and do not sleep.
    """

    def __init__(self, runtime: Runtime, *, is_hurried: bool) -> None:
        self._runtime = runtime
        self._share = 0.0 if is_hurried else REST_SHARE
        self.step_bytes = HURRIED_STEP_BYTES if is_hurried else STEP_BYTES
        self._bytes = 0
        self._since_ms = runtime.monotonic_ms()

    async def did(self, size_bytes: int) -> None:
        """Count finished bytes, and pause if that is due. It is safe to cancel at any time."""
        self._bytes += max(size_bytes, LEAST_BYTES)
        if self._bytes < self.step_bytes:
            return
        worked_ms = self._runtime.monotonic_ms() - self._since_ms
        await self._runtime.sleep_ms(min(worked_ms * self._share, REST_LIMIT_MS))
        self._bytes, self._since_ms = 0, self._runtime.monotonic_ms()
