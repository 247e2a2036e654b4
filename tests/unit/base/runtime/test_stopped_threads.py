"""A reader may be closed after its client, when the threads that close files have been stopped."""

import asyncio

from woodpecker.base.runtime.threads import Threads


async def test_work_that_comes_after_stop_is_done():
    threads = Threads("test", 2)
    async with asyncio.timeout(10):
        await threads.run(int)
        while not threads._free:
            await asyncio.sleep(0.001)
        threads.stop()
        while threads._count:
            await asyncio.sleep(0.001)
        assert await threads.run(lambda: "closed") == "closed"
    threads.stop()
