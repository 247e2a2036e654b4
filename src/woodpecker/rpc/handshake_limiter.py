"""Connections whose hello is under way: few at a time, so that strangers cannot take up a node's memory.

When all places are taken, the address that has most of them gives up its oldest, unless that one is young:
who is silent on hundreds of connections holds nobody else up.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any, NamedTuple

from woodpecker.runtime.runtime import Runtime


class _Guest(NamedTuple):
    host: str
    since_ms: float


class HandshakeLimiter:
    """See the module. One event loop."""

    def __init__(self, runtime: Runtime, most: int, patience_ms: int) -> None:
        self._runtime = runtime
        self._most = most
        self._patience_ms = patience_ms
        self._guests: dict[asyncio.Task[Any], _Guest] = {}
        self._left = asyncio.Event()

    async def room(self) -> None:
        """Wait until one more may come."""
        while len(self._guests) >= self._most:
            task = self._next_to_go()
            age_ms = self._runtime.monotonic_ms() - self._guests[task].since_ms
            if age_ms >= self._patience_ms:
                del self._guests[task]
                task.cancel()
                return
            self._left.clear()
            try:
                async with asyncio.timeout((self._patience_ms - age_ms + 1) / 1000):
                    await self._left.wait()
            except TimeoutError:
                pass

    def enter(self, hello: asyncio.Task[Any], host: str) -> None:
        """``hello`` is cancelled when its place is needed."""
        self._guests[hello] = _Guest(host, self._runtime.monotonic_ms())

    def leave(self, hello: asyncio.Task[Any]) -> None:
        """It has ended."""
        self._guests.pop(hello, None)
        self._left.set()

    def _next_to_go(self) -> asyncio.Task[Any]:
        """The oldest one of the address with the most."""
        count = Counter(guest.host for guest in self._guests.values())
        busiest = max(count.values())
        return next(task for task, guest in self._guests.items() if count[guest.host] == busiest)
