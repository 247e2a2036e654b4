"""A process that waits for its store can be ended, whatever its end makes of the call under way."""

import asyncio

import pytest

from woodpecker.base.security.credentials import Access
from woodpecker.errors import Unavailable
from woodpecker.server.process import Process, ProcessBase


async def test_a_cancellation_that_a_cleanup_has_covered_still_ends_the_wait() -> None:
    base = ProcessBase(area="streaming", title="test", store="memory://", access=Access())
    process = Process(base, [], lambda: None)
    began = asyncio.Event()

    async def step() -> None:
        try:
            began.set()
            await asyncio.sleep(60)
        finally:
            raise Unavailable("the probe cannot be removed: the store is away")

    waiting = asyncio.ensure_future(process.patiently(step))
    await began.wait()
    waiting.cancel()
    async with asyncio.timeout(10):
        with pytest.raises(asyncio.CancelledError):
            await waiting
