"""The spacing that the owner of a writer sets between blocks."""

import asyncio

import pytest
from tests.unit.log.writing_kit import a_world

from woodpecker.log.write.writer import pacer_of
from woodpecker.testing.virtual import on_virtual_time


async def waited_s(writer, payload=b"a"):
    loop = asyncio.get_running_loop()
    began = loop.time()
    await writer.append(payload)
    return loop.time() - began


@on_virtual_time
async def test_a_steady_load_makes_one_block_per_spacing_and_a_lone_entry_does_not_wait():
    async with a_world() as world, await world.writer() as writer:
        pacer = pacer_of(writer)
        pacer.space(500)
        assert await waited_s(writer) < 0.1
        for _ in range(3_000):
            last = writer.submit(b"b")
            await asyncio.sleep(0.02)
        await last
        assert pacer.blocks == pytest.approx(60 / 0.5, abs=4)
        await asyncio.sleep(1)
        assert await waited_s(writer) < 0.1


@on_virtual_time
async def test_full_blocks_do_not_wait_and_leave_no_debt():
    async with a_world() as world, await world.writer() as writer:
        pacer_of(writer).space(1_000)
        loop = asyncio.get_running_loop()
        began = loop.time()
        await asyncio.gather(*(writer.submit(bytes(4 << 20)) for _ in range(8)))
        await writer.append(b"a")
        assert loop.time() - began < 2.1


@on_virtual_time
async def test_a_shorter_spacing_releases_the_block_that_waits():
    async with a_world() as world, await world.writer() as writer:
        pacer_of(writer).space(2_000)
        assert max([await waited_s(writer) for _ in range(4)]) > 1.9
        waiting = asyncio.ensure_future(waited_s(writer))
        await asyncio.sleep(0.1)
        pacer_of(writer).space(0)
        assert await waiting < 0.2
