"""Many logs that each get one small entry at a time: every entry pays for a whole block."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from woodpecker.base.host.machine import cpu_seconds, now
from woodpecker.bench.figures import Slice
from woodpecker.bench.pairs import Measure
from woodpecker.bench.target import Target

LOGS, ENTRY = 500, bytes(100)


@asynccontextmanager
async def lone_entries(target: Target) -> AsyncIterator[Measure]:
    """Slices of rounds, in each of which every log gets an entry."""
    async with target.connect() as client, AsyncExitStack() as stack:
        logs = [await target.create_log(client, f"lone-{number}") for number in range(LOGS)]
        writers = [await stack.enter_async_context(await log.open_writer()) for log in logs]

        async def rounds(seconds: float) -> Slice:
            done, cpu, begin = Slice(), cpu_seconds(), now()
            while now() - begin < seconds:
                for future in [writer.submit(ENTRY) for writer in writers]:
                    await future
                done.entries += len(writers)
            done.cpu_seconds = cpu_seconds() - cpu
            return done

        yield rounds
