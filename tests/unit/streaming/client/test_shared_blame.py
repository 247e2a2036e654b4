"""A job is given up for its own failures, and for nothing else."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from tests.unit.streaming.client.test_shared import a_channel, a_town, drain, fill, worker
from tests.unit.streaming.client.test_storms import CLIENT, NAMES

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time


class Crash(Exception):
    pass


def disconnect(town):
    for name in NAMES:
        town.network.snap(CLIENT, name)


async def dead_of(channel):
    await asyncio.sleep(10)
    return (await channel.describe_queue("w")).dead


async def restart(program, most=20):
    """Run a program again until it ends without an exception, and return how often it crashed."""
    for crashes in range(most):
        with suppress(Crash, ExceptionGroup):
            await program()
            return crashes
    pytest.fail("the program still crashes")


@pytest.mark.deep
@pytest.mark.parametrize(("limit", "partitions"), [(1, 1), (1, 3), (2, 3), (5, 1)])
@on_virtual_time
async def test_an_exception_costs_only_the_job_that_raises_it(limit, partitions):
    done = set()

    async def program():
        async with worker(channel, max_deliveries=limit) as jobs:
            while batch := await jobs.take(20, timeout_s=3):
                if any(message.payload == b"10" for message in batch):
                    raise Crash
                await jobs.ack(batch)
                done.update(int(message.payload) for message in batch)

    async with a_channel(60, partitions) as (_, channel):
        # It takes as many crashes as halve a batch to one job, and at least five.
        assert await restart(program) == (7 if partitions == 1 else 5)
        assert (done, await dead_of(channel)) == (set(range(60)) - {10}, 1)


@pytest.mark.deep
@pytest.mark.parametrize("job_s", [0.1, 4])
@on_virtual_time
async def test_an_exception_does_not_cost_the_jobs_of_other_tasks(job_s):
    done = set()

    async def task(jobs):
        while batch := await jobs.take(1, timeout_s=60):
            await asyncio.sleep(job_s / 2)
            if batch[0].payload == b"2":
                raise Crash
            await asyncio.sleep(job_s / 2)
            await jobs.ack(batch)
            done.add(int(batch[0].payload))

    async def program():
        async with worker(channel, max_deliveries=2) as jobs, asyncio.TaskGroup() as tasks:
            for _ in range(5):
                tasks.create_task(task(jobs))

    async with a_channel(20, partitions=3) as (_, channel):
        await restart(program)
        assert (done, await dead_of(channel)) == (set(range(20)) - {2}, 1)


def test_the_blocking_api_tells_an_exception_from_a_clean_close():
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        channel = client.create_channel("jobs")
        with channel.producer() as producer:
            producer.send(b"bad")
        for _ in range(2):
            # A job that is dropped counts as dead at once, and a letter only when it is written.
            with worker(channel, max_deliveries=2, dead_letters="") as jobs:
                next(jobs)
        assert channel.describe_queue("w").dead == 0
        for dead in (0, 0, 0, 0, 1):
            with suppress(Crash), worker(channel) as jobs:
                raise Crash(next(jobs))
            assert channel.describe_queue("w").dead == dead


@on_virtual_time
async def test_jobs_that_arrive_during_a_close_use_up_no_delivery():
    counts = Counter()
    async with a_channel(200) as (_, channel):
        for turns in range(12):
            async with worker(channel, prefetch=2) as jobs:
                batch = await jobs.take(2)
                counts.update(message.delivery_count for message in batch)
                await jobs.ack(batch)
                for _ in range(turns):
                    await asyncio.sleep(0)
        counts.update((await drain(channel)).values())
    assert counts == {1: 200}


@on_virtual_time
async def test_a_clean_close_does_not_cost_a_taken_job_its_last_delivery():
    async with a_channel(3) as (_, channel):
        for _ in range(5):
            async with worker(channel, max_deliveries=1) as jobs:
                assert await jobs.take(timeout_s=3)
        assert await drain(channel) == {0: 1, 1: 1, 2: 1}


@on_virtual_time
async def test_neither_a_clean_close_nor_a_nack_makes_a_suspect():
    async with a_channel(3) as (_, channel):
        for turn in range(12):
            async with worker(channel, max_deliveries=7, prefetch=3) as jobs:
                batch = await jobs.take(timeout_s=3)
                assert len(batch) == 3
                if turn < 5:
                    await jobs.nack(batch)
            assert (await channel.describe_queue("w")).suspects == 0
        assert await drain(channel) == {0: 7, 1: 7, 2: 7}


@on_virtual_time
async def test_a_lost_connection_costs_no_job_and_batches_continue():
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs")
        await fill(channel, 50)
        async with worker(channel, max_deliveries=1, prefetch=50) as jobs:
            running = await anext(jobs)
            disconnect(town)
            await asyncio.sleep(3)
            await jobs.ack(running)
            rest = await jobs.take(timeout_s=3)
            assert [(one.offset, one.delivery_count) for one in rest] == [
                (offset, 1) for offset in range(1, 50)
            ]
            await jobs.ack(rest)
        assert await dead_of(channel) == 0


@on_virtual_time
async def test_a_job_that_runs_alone_for_the_last_time_survives_a_reconnect():
    async with a_town() as (town, client):
        channel = await client.create_channel("jobs")
        await fill(channel, 1)
        for _ in range(4):
            with suppress(Crash):
                async with worker(channel, max_deliveries=2) as jobs:
                    raise Crash(await anext(jobs))
        async with worker(channel) as jobs:
            last = await anext(jobs)
            disconnect(town)
            await asyncio.sleep(20)
            await jobs.ack(last)
        assert (await drain(channel), await dead_of(channel)) == ({}, 0)


@on_virtual_time
async def test_a_job_that_times_out_by_itself_is_given_up_and_a_slow_batch_is_not():
    async with a_channel(4) as (_, channel):
        async with worker(channel, max_deliveries=1, ack_wait_s=2) as jobs:
            await jobs.take(1)
            assert await dead_of(channel) == 1
            assert len(await jobs.take()) == 3
            assert await dead_of(channel) == 1
        assert await drain(channel) == {1: 1, 2: 1, 3: 1}


@pytest.mark.deep
@pytest.mark.parametrize(("limit", "partitions"), [(0, 1), (0, 3), (3, 1), (3, 3)])
@on_virtual_time
async def test_jobs_pass_one_that_keeps_timing_out_beside_a_long_job(limit, partitions):
    done = set()

    async def work(turns):
        for _ in range(turns):
            await jobs.extend(long)
            for message in await jobs.take(10, timeout_s=0.5):
                if message.payload != b"1":
                    await jobs.ack(message)
                    done.add(int(message.payload))

    async with (
        a_channel(0, partitions) as (_, channel),
        worker(channel, ack_wait_s=2, max_deliveries=limit) as jobs,
    ):
        await fill(channel.partition(0), 1)
        long = await anext(jobs)
        await fill(channel.partition(partitions - 1), 1, 1)
        await work(12)
        await fill(channel, 20, 2)
        await work(24)
        assert done == set(range(2, 22))
        assert (await channel.describe_queue("w")).dead == bool(limit)
