"""The largest entry is in memory twice: as the caller's bytes, and in its block."""

import pytest

import woodpecker as wp
from woodpecker.base.host.machine import forget_peak, peak_rss_mb, rss_mb
from woodpecker.log.rules.ids import MAX_PAYLOAD_BYTES


async def copies_for(work):
    forget_peak()
    before_mb = rss_mb()
    await work()
    return round((peak_rss_mb() - before_mb) * 1e6 / MAX_PAYLOAD_BYTES)


@pytest.mark.parametrize("mode", ["file", "object"])
async def test_it_is_held_twice_at_most(tmp_path, mode):
    async with wp.connect(str(tmp_path), background=False) as client:
        log = await client.create_log("large", mode=mode)

        async def write():
            async with await log.open_writer() as writer:
                await writer.append(b"x" * MAX_PAYLOAD_BYTES)

        async def read():
            assert [len(entry.payload) async for entry in log.read()] == [MAX_PAYLOAD_BYTES]

        assert await copies_for(write) <= 2
        assert await copies_for(read) <= 2
