"""When a writer holds a block for the clients that it has just answered, on virtual time."""

import asyncio
import itertools
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.node.kit import Cluster, Site

from woodpecker import connect
from woodpecker.log.rules.block_delay import DELAY_MS
from woodpecker.log.write.batch_queue import BatchQueue
from woodpecker.log.write.writer import pacer_of
from woodpecker.testing.virtual import on_virtual_time

PUT_MS = 60
TICKS = itertools.count(1)


@asynccontextmanager
async def a_writer(put_ms=PUT_MS):
    site = Site(Cluster(1), 1)
    await site.client.open()
    log = await site.client.create_log("a", timestamps="exact")
    async with await log.open_writer() as writer:
        await writer.submit_many([b"opens the segment"], timestamps_us=[next(TICKS)])
        site.on_objects.delay_ms = put_ms
        yield writer


def submit(queue, size_bytes=10):
    """Queue a batch as the sequencer does."""
    tick, payloads = next(TICKS), [bytes(size_bytes)]
    queue.reserve(size_bytes, 1)
    ticks = range(tick, tick + 1)
    future = queue.send_at_once(payloads, ticks, [b"c"])
    return future or queue.submit(payloads, None, ticks, [1], [b"c"])


async def acknowledge(queue, batches):
    """Return at the moment when a block of this many batches is acknowledged."""
    first = submit(queue)
    await asyncio.sleep(0.001)
    await asyncio.gather(first, *[submit(queue) for _ in range(batches)])


async def ms_of(future):
    begun = asyncio.get_running_loop().time()
    await future
    return round((asyncio.get_running_loop().time() - begun) * 1000)


@pytest.mark.parametrize(
    ("put_ms", "returning", "expected_ms"), [(60, 3, 60), (60, 2, 60 + DELAY_MS - 5), (10, 2, 5)]
)
@on_virtual_time
async def test_a_block_waits_for_all_who_were_answered_but_not_long(put_ms, returning, expected_ms):
    async with a_writer(put_ms) as writer:
        queue = BatchQueue(writer)
        await acknowledge(queue, 3)
        first = submit(queue)
        await asyncio.sleep(0.005)
        for _ in range(returning - 1):
            submit(queue)
        assert await ms_of(first) == expected_ms


@on_virtual_time
async def test_batches_that_were_already_queued_do_not_end_the_hold():
    async with a_writer() as writer:
        queue = BatchQueue(writer)
        mine = submit(queue)
        await asyncio.sleep(0.001)
        for _ in range(5):
            submit(queue)
        await mine
        await asyncio.sleep(0.005)
        assert await ms_of(submit(queue)) == PUT_MS


@on_virtual_time
async def test_full_blocks_and_flushes_are_not_held():
    async with a_writer() as writer:
        queue = BatchQueue(writer)
        await acknowledge(queue, 3)
        submit(queue)
        assert await ms_of(writer.flush()) == PUT_MS
        await acknowledge(queue, 3)
        assert await ms_of(submit(queue, writer._committer.queue.cut_bytes)) == PUT_MS


@on_virtual_time
async def test_the_hold_overlaps_a_spacing():
    async with a_writer() as writer:
        queue = BatchQueue(writer)
        await acknowledge(queue, 3)
        pacer_of(writer)._spaced_until_ms = asyncio.get_running_loop().time() * 1000 + 30
        pacer_of(writer).space(30)
        assert await ms_of(submit(queue)) == 30 + PUT_MS


@on_virtual_time
async def test_a_plain_log_holds_nothing():
    async with a_writer() as writer:

        def batch():
            return writer.submit_many([b"a"], timestamps_us=[next(TICKS)], column=b"c")

        await asyncio.gather(batch(), batch(), batch())
        assert await ms_of(batch()) == PUT_MS


async def test_a_log_on_a_slow_disk_holds_nothing(tmp_path):
    async with connect(str(tmp_path), background=False) as client:
        log = await client.create_log("a", timestamps="exact")
        async with await log.open_writer() as writer:
            await submit(BatchQueue(writer))
            pacer_of(writer).acknowledged(batches=3, took_ms=10_000, in_flight=0)
            assert not pacer_of(writer).may_wait
