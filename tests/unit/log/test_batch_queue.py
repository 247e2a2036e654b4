"""Batches that share a queue item reach the log as if each had been submitted alone."""

import asyncio
import errno

import pytest
from tests.unit.log.writing_kit import idle

from woodpecker.app.client import connect
from woodpecker.errors import Closed, InvalidRequest, OutcomeUnknown, Overloaded
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.rules.file_rules import Pace
from woodpecker.log.write.batch_queue import BatchQueue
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


def send_at_once(queue, first, count):
    payloads = [b"payload %d" % tick for tick in range(first, first + count)]
    queue.reserve(sum(map(len, payloads)), count)
    return queue.send_at_once(payloads, range(first, first + count), [b"c" + p for p in payloads])


@pytest.fixture
async def on_disk(tmp_path):
    """A log with one entry, its writer, and the writer's queue."""
    async with connect(str(tmp_path), background=False) as client:
        log = await client.create_log("a", timestamps="exact")
        async with await log.open_writer() as writer:
            queue = BatchQueue(writer)
            await submit(queue, [b"payload 0"], None, range(1), b"cpayload 0")
            yield log, writer, queue


@pytest.mark.parametrize("is_inline", [False, True])
async def test_batches_that_skip_the_queue_are_stored_like_others(on_disk, monkeypatch, is_inline):
    log, writer, queue = on_disk
    monkeypatch.setattr(Pace, "allows_inline", lambda *_: is_inline)
    for first, count in (1, 1), (2, 3), (5, 1):
        await send_at_once(queue, first, count)
        assert writer.visible == queue.next_seq == first + count
        idle(writer)
    entries, columns = await contents(log)
    assert entries == [(seq, b"payload %d" % seq, (), seq) for seq in range(6)]
    assert [column.data for column in columns] == [b"cpayload %d" % seq for seq in range(6)]
    with pytest.raises(InvalidRequest):
        submit(queue, [b"older"], None, range(4, 5), b"c")


async def test_no_batch_skips_the_queue_past_another_or_with_an_older_time(on_disk, monkeypatch):
    _, writer, queue = on_disk
    monkeypatch.setattr(Pace, "allows_inline", lambda *_: False)
    queued = submit(queue, [b"queued"], None, range(5, 6), b"c")
    assert send_at_once(queue, 6, 1) is None
    await queued
    assert send_at_once(queue, 4, 1) is None
    in_flight = send_at_once(queue, 6, 1)
    assert send_at_once(queue, 7, 1) is None
    await in_flight
    assert writer.visible == queue.next_seq == 3


@pytest.mark.parametrize("is_inline", [False, True])
async def test_a_failed_sync_of_such_batches_has_an_unknown_outcome(
    on_disk, monkeypatch, is_inline
):
    def fail(_):
        raise OSError(errno.EIO, "the disk has failed")

    log, writer, queue = on_disk
    with monkeypatch.context() as patch:
        patch.setattr(Pace, "allows_inline", lambda *_: is_inline)
        patch.setattr(DataFile, "sync", fail)
        with pytest.raises(OutcomeUnknown):
            await send_at_once(queue, 1, 2)
    assert writer.visible == 1
    idle(writer)
    await writer.close()
    await (await log.open_writer()).close()
    assert await writer.resolve() == {1: 1, 2: 2}
