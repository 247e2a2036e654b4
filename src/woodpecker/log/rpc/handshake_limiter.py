"""A limit on concurrent handshakes, so that unauthenticated peers cannot use up a node's memory."""

import asyncio
from collections import Counter
from typing import Any, NamedTuple

from woodpecker.base.runtime.runtime import Runtime


class _Handshake(NamedTuple):
    host: str
    since_ms: float


class HandshakeLimiter:
    """Limits how many connections may be in their handshake. Use it on one event loop.

    When all slots are taken, the address with the most handshakes loses its oldest one, once that
    is ``patience_ms`` old. A peer that stays silent on hundreds of connections therefore cannot
    lock others out.
    """

    def __init__(self, runtime: Runtime, most: int, patience_ms: int) -> None:
        self._runtime = runtime
        self._most = most
        self._patience_ms = patience_ms
        self._handshakes: dict[asyncio.Task[Any], _Handshake] = {}
        self._left = asyncio.Event()

    async def room(self) -> None:
        """Wait until another handshake may start, evicting a stalled one if necessary."""
        while len(self._handshakes) >= self._most:
            task = self._next_to_evict()
            age_ms = self._runtime.monotonic_ms() - self._handshakes[task].since_ms
            if age_ms >= self._patience_ms:
                del self._handshakes[task]
                task.cancel()
                return
            self._left.clear()
            try:
                async with asyncio.timeout((self._patience_ms - age_ms + 1) / 1000):
                    await self._left.wait()
            except TimeoutError:
                pass

    def enter(self, hello: asyncio.Task[Any], host: str) -> None:
        """Register the handshake task ``hello``, which may be cancelled when its slot is needed."""
        self._handshakes[hello] = _Handshake(host, self._runtime.monotonic_ms())

    def leave(self, hello: asyncio.Task[Any]) -> None:
        """Free the slot of a handshake that has ended."""
        self._handshakes.pop(hello, None)
        self._left.set()

    def _next_to_evict(self) -> asyncio.Task[Any]:
        """Return the oldest handshake of the address that has the most."""
        count = Counter(handshake.host for handshake in self._handshakes.values())
        busiest = max(count.values())
        return next(
            task for task, handshake in self._handshakes.items() if count[handshake.host] == busiest
        )
