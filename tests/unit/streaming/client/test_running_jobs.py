"""``run`` and ``stop`` of a shared subscription, on the real service."""

from __future__ import annotations

import asyncio
import copy
import sys
import threading
from collections import defaultdict
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
from tests.unit.streaming.client.test_shared import a_channel, a_town, drain, fill, now, worker
from tests.unit.streaming.client.test_storms import NAMES
from tests.unit.streaming.test_colon_names import service
from tests.unit.streaming.test_dead_letters import origin, read
from tests.unit.test_blocking_parity import blocking_client

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time


async def run_for(seconds, jobs, function, **options):
    asyncio.get_running_loop().call_later(seconds, jobs.stop)
    await jobs.run(function, **options)


@pytest.mark.parametrize("prefetch", [None, 10])
@pytest.mark.parametrize("partitions", [1, 4])
@on_virtual_time
async def test_long_jobs_finish_after_a_stop_and_the_rest_go_to_others(partitions, prefetch):
    started = []

    async def job(message):
        started.append(int(message.payload))
        await asyncio.sleep(12)

    async with a_channel(20, partitions) as (_, channel):
        async with worker(channel, ack_wait_s=2, prefetch=prefetch) as jobs:
            running = asyncio.create_task(run_for(3, jobs, job, concurrency=3))
            await asyncio.sleep(4)
            assert await drain(channel) == {n: 1 for n in range(20) if n not in started}
            assert not running.done()
            await running
        assert len(started) == 3
        assert await drain(channel) == {}


@on_virtual_time
async def test_failures_back_off_and_the_last_exception_is_in_the_dead_letter(caplog):
    times = []

    async def job(message):
        times.append(now())
        raise ValueError(f"attempt {message.delivery_count}")

    async with a_channel(1) as (client, channel):
        async with worker(channel, max_deliveries=5, dead_letters="failed") as jobs:
            await run_for(20, jobs, job, max_retry_delay_s=5)
        (letter,) = await read(client, "failed")
    assert "ValueError: attempt 5" in origin(letter)["reason"]
    for (before, after), delay_s in zip(pairwise(times), (1, 2, 4, 5), strict=True):
        assert 0.75 * delay_s <= after - before <= delay_s + 0.2
    assert caplog.text.count("Traceback") == 5


@on_virtual_time
async def test_a_job_may_settle_its_own_message_or_meet_a_cancellation():
    seen = []

    async def job(message):
        seen.append(delivery := (int(message.payload), message.delivery_count))
        if delivery == (0, 1):
            await jobs.nack(iter([message]), delay_s=2)
        elif delivery == (1, 1):
            await jobs.reject(message, reason="hopeless")
        elif delivery == (2, 1):
            raise asyncio.CancelledError

    async with a_channel(3) as (client, channel), worker(channel, dead_letters="failed") as jobs:
        await run_for(5, jobs, job)
        assert [origin(one)["reason"] for one in await read(client, "failed")] == ["hopeless"]
    assert sorted(seen) == [(0, 1), (0, 2), (1, 1), (2, 1), (2, 2)]


@on_virtual_time
async def test_a_user_keeps_each_key_in_order_through_retries_and_restarts():
    done = defaultdict(list)

    async def job(message):
        number = int(message.payload)
        await asyncio.sleep(number % 4 / 10)
        if number % 7 == 0 and message.delivery_count == 1:
            raise OSError
        done[int(message.key)].append(number)

    async with service("db") as (ann, _, _):
        channel = await ann.open_channel("db")
        async with channel.producer() as producer:
            for number in range(60):
                producer.submit(b"%d" % number, key=str(number % 5))
        for _ in range(12):
            async with worker(channel, ordered="key") as jobs:
                await run_for(0.5, jobs, job, concurrency=8)
    assert done == {key: list(range(key, 60, 5)) for key in range(5)}


@on_virtual_time
async def test_jobs_run_once_while_members_restart_and_partitions_are_added():
    started = []

    async def job(message):
        started.append(int(message.payload))
        await asyncio.sleep(15)

    async with a_town() as (town, client):
        channel = await client.create_channel("jobs", partitions=2)
        await fill(channel, 4)
        async with worker(channel, ack_wait_s=5) as jobs:
            running = asyncio.create_task(run_for(20, jobs, job, concurrency=20))
            for name in NAMES:
                await asyncio.sleep(2)
                await town.stop(name)
                await town.start(name)
            await fill(await client.alter_channel("jobs", partitions=4), 8, first=4)
            await running
        assert await drain(channel) == {}
    assert sorted(started) == list(range(12))


@on_virtual_time
async def test_a_stop_ends_every_wait_and_acknowledgements_still_count():
    async with a_channel(1) as (_, channel):
        async with worker(channel) as jobs:
            held = await anext(jobs)
            asyncio.get_running_loop().call_later(1, jobs.stop)
            assert await asyncio.gather(jobs.take(), jobs.take()) == [[], []]
            await fill(channel, 1, first=1)
            assert [message async for message in jobs] == []
            await jobs.ack(held)
        jobs.stop()
        stopped_early = worker(channel)
        stopped_early.stop()
        async with stopped_early:
            assert await stopped_early.take() == []
        assert await drain(channel) == {1: 1}


@pytest.mark.parametrize("concurrency", [1, 3])
@on_virtual_time
async def test_a_cancelled_run_acknowledges_nothing_and_a_deletion_ends_a_run(concurrency):
    async def job(_):
        await asyncio.sleep(5)

    async with a_channel(1) as (client, channel), worker(channel, ack_wait_s=2) as jobs:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(jobs.run(job, concurrency=concurrency), 1)
        assert await drain(channel) == {0: 2}
        running = asyncio.create_task(jobs.run(job, concurrency=concurrency))
        await client.delete_channel("jobs")
        with pytest.raises(wp.NotFound):
            await running


@asynccontextmanager
async def in_real_time(count):
    """Provide a channel and a worker for jobs in threads, for which virtual time does not wait."""
    async with (
        wp.connect("memory://") as store,
        wp.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        await fill(channel := await client.create_channel("jobs"), count)
        async with worker(channel) as jobs:
            yield channel, jobs


async def test_asyncio_runs_plain_functions_in_threads_and_awaits_what_they_return():
    all_running, done = threading.Barrier(12, timeout=20), []

    async def finish(message):
        done.append(int(message.payload))
        jobs.stop()

    def job(message):
        all_running.wait()
        return finish(message)

    async with in_real_time(12) as (_, jobs):
        await jobs.run(job, concurrency=12)
    assert sorted(done) == list(range(12))


async def test_a_job_in_a_thread_can_nack_and_reject_although_it_cannot_await():
    loop = asyncio.get_running_loop()

    def job(message):
        match message.delivery_count:
            case 1:
                jobs.nack(message)
            case 2:
                asyncio.run_coroutine_threadsafe(jobs.nack(message), loop)
            case 3:
                jobs.nack(message, delay_s="invalid")
            case 4:
                raise asyncio.CancelledError
            case _:
                jobs.reject(message)
                jobs.stop()

    async with in_real_time(1) as (channel, jobs):
        await jobs.run(job, concurrency=2, retry_delay_s=0)
        queue = await channel.describe_queue("w")
    assert queue.rejected + queue.dead == 1


@pytest.mark.parametrize("wrap", [id, asyncio.create_task], ids=["forgotten", "in a task"])
@on_virtual_time
async def test_a_nack_stands_without_await_and_for_a_copy(wrap):
    async def job(message):
        jobs.stop()
        wrap(jobs.nack(copy.copy(message)))

    async with a_channel(1) as (_, channel), worker(channel) as jobs:
        await jobs.run(job)
        assert await drain(channel) == {0: 2}


@pytest.mark.parametrize("concurrency", [1, 2])
async def test_a_cancelled_run_waits_for_its_threads_and_acknowledges_their_jobs(concurrency):
    all_running, may_end = threading.Barrier(concurrency + 1, timeout=20), threading.Event()

    def job(_):
        all_running.wait()
        may_end.wait(20)

    async with in_real_time(5) as (channel, jobs):
        running = asyncio.create_task(jobs.run(job, concurrency=concurrency))
        await asyncio.to_thread(all_running.wait)
        running.cancel()
        await asyncio.wait([running], timeout=0.02)
        may_end.set()
        with pytest.raises(asyncio.CancelledError):
            await running
        await jobs.close()
        assert (await channel.lag("w")).messages == 5 - concurrency


@on_virtual_time
async def test_a_base_exception_in_one_task_ends_the_run_after_the_other_jobs():
    class Fatal(BaseException):
        pass

    async def job(message):
        await asyncio.sleep(1 + int(message.payload))
        if message.payload == b"0":
            raise Fatal

    async with a_channel(2) as (_, channel):
        async with worker(channel) as jobs:
            with pytest.raises(Fatal):
                await asyncio.wait_for(jobs.run(job, concurrency=3), 60)
        assert await drain(channel) == {0: 2}


async def test_a_wrapped_generator_and_a_missing_parameter_cost_no_message():
    def generator(message):
        yield message

    async with in_real_time(1) as (channel, jobs):
        for function in (lambda: None, lambda message: generator(message.payload)):
            with pytest.raises(wp.InvalidRequest, match="takes a message and does not yield"):
                await jobs.run(function, concurrency=2)
        await jobs.close()
        assert (await channel.lag("w")).messages == 1


@pytest.fixture
def three_jobs():
    with blocking_client() as client:
        channel = client.create_channel("jobs")
        with channel.producer() as producer:
            producer.send_many([b"0", b"1", b"2"])
        yield channel


def test_a_single_blocking_job_runs_in_the_calling_thread_and_is_retried(three_jobs):
    threads = []

    def job(message):
        if message.delivery_count == 1:
            raise StopIteration
        threads.append(threading.current_thread())
        if len(threads) == 3:
            jobs.stop()

    with worker(three_jobs) as jobs:
        jobs.run(job, retry_delay_s=0)
    assert threads == [threading.current_thread()] * 3
    assert three_jobs.lag("w").messages == 0


def test_an_exit_in_one_thread_ends_the_run_after_the_other_jobs(three_jobs):
    all_running = threading.Barrier(3, timeout=20)

    def job(message):
        all_running.wait()
        if message.payload == b"1":
            sys.exit(3)

    with pytest.raises(SystemExit), worker(three_jobs) as jobs:
        jobs.run(job, concurrency=4)
    assert three_jobs.lag("w").messages == 1


def test_wrong_arguments_are_refused_and_cost_no_message(three_jobs):
    def generator(message):
        yield message

    with worker(three_jobs) as jobs:
        for function in (None, generator, asyncio.sleep, lambda _: asyncio.sleep(0)):
            with pytest.raises(wp.InvalidRequest, match="function"):
                jobs.run(function)
        for name in ("concurrency", "retry_delay_s", "max_retry_delay_s"):
            for value in (None, -1, "1", 10**12):
                with pytest.raises(wp.InvalidRequest, match=name):
                    jobs.run(print, **{name: value})
        with pytest.raises(wp.InvalidRequest, match="is above"):
            jobs.run(print, retry_delay_s=600)
    assert three_jobs.lag("w").messages == 3
