"""Batches that share a queue item reach the log as if each had been submitted alone."""

from __future__ import annotations

import asyncio

import pytest

from woodpecker.app.client import connect
from woodpecker.client.batch_queue import BatchQueue
from woodpecker.errors import Closed, Overloaded
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def batches(size_bytes):
    for number in range(40):
        count = 1 + number % 3
        headers = [((b"name", b"%d" % number),)] * count if number % 7 == 3 else None
        ticks = range(10 * number, 10 * number + count)
        yield [bytes([number]) * size_bytes] * count, headers, ticks, b"column %d" % number


def submit(queue, payloads, headers, ticks, column):
    queue.reserve(sum(map(len, payloads)), len(payloads))
    return queue.submit(payloads, headers, ticks, [len(payloads)], [column])


async def contents(log):
    entries, columns = [], []
    async with log.read_batches(0) as reader:
        async for batch in reader:
            entries += [(one.seq, one.payload, one.headers, one.timestamp_us) for one in batch]
            columns += batch.columns
    return entries, columns


@pytest.mark.parametrize(("size_bytes", "most_futures"), [(10, 1), (200_000, 8)])
@on_virtual_time
async def test_the_log_is_the_same_with_one_future_for_each_block(size_bytes, most_futures):
    async with connect("memory://", runtime=VirtualRuntime(1), background=False) as client:
        alone, shared = [await client.create_log(name, timestamps="exact") for name in "ab"]
        async with await alone.open_writer() as writer:
            for payloads, headers, ticks, column in batches(size_bytes):
                writer.submit_many(payloads, headers=headers, timestamps_us=ticks, column=column)
        async with await shared.open_writer() as writer:
            queue = BatchQueue(writer)
            futures = {submit(queue, *one) for one in batches(size_bytes)}
            await asyncio.gather(*futures)
            assert writer.visible == queue.next_seq == 79
        assert len(futures) <= most_futures
        assert await contents(shared) == await contents(alone)


@on_virtual_time
async def test_no_batch_joins_in_a_full_queue_or_a_writer_that_is_closing():
    async with connect("memory://", runtime=VirtualRuntime(1), background=False) as client:
        log = await client.create_log("a", timestamps="exact", queue_max_bytes=1 << 20)
        writer = await log.open_writer()
        queue = BatchQueue(writer)
        submit(queue, [bytes(600_000)], None, range(1, 2), b"c")
        with pytest.raises(Overloaded):
            queue.reserve(600_000, 1)
        await writer.flush()
        closing = asyncio.create_task(writer.close())
        submit(queue, [b"last"], None, range(2, 3), b"c")
        await asyncio.sleep(0)
        with pytest.raises(Closed):
            submit(queue, [b"too late"], None, range(3, 4), b"c")
        await closing
