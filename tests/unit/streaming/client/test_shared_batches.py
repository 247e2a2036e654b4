"""A worker that takes batches serves every partition, although some answer later than others."""

import asyncio
from collections import Counter

import pytest
from tests.unit.streaming.client.test_shared import a_channel, fill, now, worker

from woodpecker.streaming.client.queues.worker import Worker
from woodpecker.testing.virtual import on_virtual_time


def delay_all_but_the_first_partition(monkeypatch, delay_s):
    on_jobs = Worker.on_jobs

    def arrive(one, frame, now_ms):
        if one.partition:
            later_ms = now_ms + 1000 * delay_s
            asyncio.get_running_loop().call_later(delay_s, on_jobs, one, frame, later_ms)
        else:
            on_jobs(one, frame, now_ms)

    monkeypatch.setattr(Worker, "on_jobs", arrive)


@pytest.mark.parametrize("delay_s", [0.002, 0.04])
@on_virtual_time
async def test_a_slow_worker_with_room_leaves_no_partition_behind(monkeypatch, delay_s):
    delay_all_but_the_first_partition(monkeypatch, delay_s)
    done = Counter()
    async with a_channel(partitions=3) as (_, channel), worker(channel) as jobs:
        for number in range(10):
            await fill(channel, 30, 30 * number)
            batch = await jobs.take(100)
            await asyncio.sleep(0.5)
            await jobs.ack(batch)
            done.update(int(message.payload) for message in batch)
    assert done == Counter(range(300))


@on_virtual_time
async def test_a_backlog_in_one_partition_fills_the_batches_of_a_slow_worker():
    async with a_channel(partitions=4) as (_, channel), worker(channel) as jobs:
        async with channel.producer() as producer:
            for _ in range(400):
                producer.submit(b"job", key=b"the only key")
        sizes = []
        for _ in range(4):
            await jobs.ack(batch := await jobs.take(100))
            await asyncio.sleep(0.5)
            sizes.append(len(batch))
    assert sizes[1:] == [100] * 3


@pytest.mark.parametrize(
    ("partitions", "busy_s", "count", "waits_s"),
    [(3, 0.5, 100, 0.05), (1, 0.5, 100, 0), (3, 0.01, 100, 0), (3, 0.5, 6, 0)],
)
@on_virtual_time
async def test_only_a_slow_worker_waits_for_more_of_a_batch(partitions, busy_s, count, waits_s):
    async with a_channel(1, partitions) as (_, channel), worker(channel) as jobs:
        await jobs.ack(await jobs.take(count))
        await fill(channel, 30)
        await asyncio.sleep(busy_s)
        began = now()
        assert len(await jobs.take(count)) == min(count, 30)
        assert now() - began == pytest.approx(waits_s, abs=0.005)


def let_frames_arrive_in_turn(monkeypatch):
    """Return a list for the sizes of frames, which arrive one by one, as from a busy leader."""
    on_jobs, sizes, free_at = Worker.on_jobs, [], 0.0

    def arrive(one, frame, _):
        nonlocal free_at
        free_at = max(free_at, now()) + 0.001
        sizes.append(len(frame.offsets))
        asyncio.get_running_loop().call_at(free_at, on_jobs, one, frame, 1000 * free_at)

    monkeypatch.setattr(Worker, "on_jobs", arrive)
    return sizes


@pytest.mark.parametrize(("tasks", "count"), [(1, 1), (1, 100), (8, 1)])
@on_virtual_time
async def test_a_fast_worker_gets_large_frames_from_many_partitions(monkeypatch, tasks, count):
    async def work():
        while batch := await jobs.take(count, timeout_s=1):
            await jobs.ack(batch)

    sizes = let_frames_arrive_in_turn(monkeypatch)
    async with a_channel(12_800, partitions=64) as (_, channel), worker(channel) as jobs:
        await asyncio.gather(*(work() for _ in range(tasks)))
    assert sum(sizes) == 12_800
    assert sum(sizes) / len(sizes) > 8


@on_virtual_time
async def test_a_trickle_of_quick_jobs_does_not_widen_the_window():
    async with a_channel(partitions=4) as (_, channel), worker(channel) as jobs:
        for number in range(40):
            job, _ = await asyncio.gather(anext(jobs), fill(channel, 1, number))
            await jobs.ack(job)
        assert sum(one.credit for one in jobs._buffer.workers) <= 16
