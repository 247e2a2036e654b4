"""`LogWriter.roll`: the next segment begins now, by the options as they are."""

import asyncio

import pytest

import woodpecker as wp


@pytest.mark.parametrize("is_empty", [False, True])
async def test_a_new_segment_takes_the_new_options_and_nothing_is_lost(tmp_path, is_empty) -> None:
    async with wp.connect(str(tmp_path)) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append(b"0")
            if is_empty:  # nothing was written since the last roll
                writer.roll()
                await _segments(log, 2)
            before = (await log.describe()).segments[-1]
            await log.alter(compression="none")
            appends = [asyncio.ensure_future(writer.append(b"%d" % n)) for n in range(1, 50)]
            writer.roll()
            await asyncio.gather(*appends)
            async with asyncio.timeout(20):
                while (await log.describe()).segments[-1].id == before.id:
                    await asyncio.sleep(0.01)
            await writer.append(b"50")
        assert [int(entry.payload) async for entry in log.read()] == list(range(51))


async def _segments(log: wp.Log, count: int) -> None:
    async with asyncio.timeout(20):
        while (await log.describe()).segment_count < count:
            await asyncio.sleep(0.01)
