"""A release takes over from a live writer with a wide window, and reads its grown segment."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack, suppress

import pytest
from tests.integration.released_kit import released_env
from tests.processes import running_async
from tests.tiers import first_in_ci

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.flood import ENTRY_BYTES, flooding
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.payloads import make_pool
from woodpecker.bench.servers import started
from woodpecker.bench.target import open_target
from woodpecker.errors import Fenced
from woodpecker.log.rules import rolling, window
from woodpecker.log.rules.manifest import Options
from woodpecker.log.segments.object import link
from woodpecker.log.upkeep.sealing import seal_log

SLOTS = window.MOST_WRITING_SLOTS
WINDOW_ENTRIES = SLOTS * window.REQUEST_BYTES // ENTRY_BYTES

# It waits for a line before each step, and prints one number after it.
RELEASED_PROGRAM = """
import asyncio, sys
import woodpecker as wp

async def main():
    async with wp.connect(sys.argv[1], background=False) as client:
        log = await client.open_log("flood")
        print(0, flush=True)
        sys.stdin.readline()
        async with await log.open_writer() as writer:
            print(await writer.append(b"released"), flush=True)
        for _ in range(2):
            sys.stdin.readline()
            print(sum([len(batch) async for batch in log.read_batches()]), flush=True)

asyncio.run(main())
"""


async def next_step(process):
    process.stdin.write(b"\n")
    return int(await process.stdout.readline())


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", first_in_ci(1, ["81fc9c8", "27bd2caa"]))
async def test_nothing_acknowledged_is_lost(release, tmp_path, monkeypatch):
    # Window and segment must grow on a slow or busy machine too.
    widest = window.Window(most_slots=SLOTS, width=SLOTS)
    monkeypatch.setattr(link, "after_request", lambda *_, **__: widest)
    monkeypatch.setattr(rolling, "QUICK_MS", 600_000)
    usual_bytes = Options().segment_max_bytes
    async with AsyncExitStack() as stack:
        place = await stack.enter_async_context(started("localbucket"))
        far = await stack.enter_async_context(delayed(place.storage, Distance()))
        target = await stack.enter_async_context(open_target(str(tmp_path), far.url))
        client = await stack.enter_async_context(target.connect(background=False))
        writer = await (await target.create_log(client, "flood")).open_writer()
        keys = {"AWS_ACCESS_KEY_ID": "any", "AWS_SECRET_ACCESS_KEY": "any"}
        env = released_env(release) | keys
        argv = sys.executable, "-c", RELEASED_PROGRAM, target.url
        released = await stack.enter_async_context(
            running_async(argv, env=env, stdin=asyncio.subprocess.PIPE)
        )
        assert await released.stdout.readline() == b"0\n"

        def is_wide_and_grown():
            segment = writer._committer.chain.current
            is_wide = segment is not None and segment.slots == SLOTS
            return is_wide and writer.visible * ENTRY_BYTES > usual_bytes

        async with flooding(writer, make_pool(ENTRY_BYTES)):
            while not is_wide_and_grown():
                assert writer.visible * ENTRY_BYTES < 4 << 30, "the window does not grow"
                await asyncio.sleep(0.05)
            takeover = asyncio.create_task(next_step(released))
            # Release 81fc9c8 needs two requests for each block that is written during its takeover,
            # so the faster the machine, the longer it would take. One more window and the queue
            # behind it are enough for the race.
            enough = writer.visible + WINDOW_ENTRIES
            while not takeover.done() and writer.visible < enough:
                await asyncio.sleep(0.05)
        seq = await takeover
        with suppress(Fenced):
            await writer.close()
        assert seq >= writer.visible
        manifest = await client.environment.catalog.read("flood")
        assert manifest.segments[0].bytes > usual_bytes
        assert await next_step(released) == seq + 1
        assert await seal_log(client.environment, "flood")
        assert await next_step(released) == seq + 1
