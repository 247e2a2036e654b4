"""``run`` and ``stop`` of a shared subscription, on the real service."""

import asyncio
import copy
import multiprocessing.pool
import pickle
import sys
import threading
from collections import defaultdict
from concurrent.futures import BrokenExecutor, Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext
from itertools import pairwise
from typing import TYPE_CHECKING

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client
from tests.unit.streaming.client.test_shared import a_channel, a_town, drain, fill, now, worker
from tests.unit.streaming.client.test_storms import NAMES
from tests.unit.streaming.test_colon_names import service
from tests.unit.streaming.test_dead_letters import origin, read

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time

if TYPE_CHECKING:
    from woodpecker import Message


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


@on_virtual_time
async def test_a_job_may_be_annotated_with_a_type_that_only_the_checker_imports():
    async def job(_: Message) -> None:
        jobs.stop()

    async with a_channel(1) as (_, channel):
        async with worker(channel) as jobs:
            await jobs.run(job)
        assert await drain(channel) == {}


async def test_a_wrapped_generator_and_a_missing_parameter_cost_no_message():
    def generator(message):
        yield message

    async with in_real_time(1) as (channel, jobs):
        for function in (lambda: None, lambda message: generator(message.payload)):
            with pytest.raises(wp.InvalidRequest, match="takes a message and does not yield"):
                await jobs.run(function, concurrency=2)
        await jobs.close()
        assert (await channel.lag("w")).messages == 1


def fail_once(message):
    if message.delivery_count == 1:
        raise ValueError


async def fail_once_async(message):
    await asyncio.sleep(0)
    fail_once(message)


RETURNED = {
    "future": lambda threads, _, message: threads.submit(fail_once, message),
    "list": lambda threads, _, message: [threads.submit(int), threads.submit(fail_once, message)],
    "dict": lambda threads, _, message: {"page": threads.submit(fail_once, message)},
    "nested": lambda threads, _, message: threads.submit(threads.submit, fail_once, message),
    "pool": lambda _, pool, message: pool.apply_async(fail_once, [message]),
}


@pytest.fixture
def pools():
    with ThreadPoolExecutor(2) as threads, multiprocessing.pool.ThreadPool(1) as pool:
        yield threads, pool


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_job_fails_if_the_work_that_it_returns_does(pools, is_async):
    ways = list(RETURNED.values())
    ways += [lambda *args: fail_once_async(args[-1])]
    ways += [lambda *args: asyncio.create_task(fail_once_async(args[-1]))] * is_async
    repeated = []

    def job(message):
        if message.delivery_count == 2:
            repeated.append(int(message.payload))
        if len(repeated) == len(ways):
            jobs.stop()
        return ways[int(message.payload)](*pools, message)

    async def async_job(message):
        return job(message)

    async with in_real_time(len(ways)) as (channel, jobs):
        await run_for(20, jobs, async_job if is_async else job, retry_delay_s=0)
        assert (await channel.lag("w")).messages == 0
    assert sorted(repeated) == list(range(len(ways)))


async def test_work_whose_outcome_cannot_be_known_is_refused():
    may_end = threading.Event()
    (thread := threading.Thread(target=may_end.wait)).start()

    async def lazy(message):
        return (byte for byte in message.payload)

    try:
        for function in (lambda _: thread, lambda message: map(print, [message]), lazy):
            async with in_real_time(1) as (channel, jobs):
                with pytest.raises(wp.InvalidRequest, match="function"):
                    await run_for(20, jobs, function)
                await jobs.close()
                assert (await channel.lag("w")).messages == 1
    finally:
        may_end.set()


@on_virtual_time
async def test_the_reason_names_the_exceptions_inside_groups_and_is_found_by_text():
    async def step():
        raise ExceptionGroup("inner", [KeyError("currency"), KeyError("currency"), OSError("disk")])

    async def job(_):
        async with asyncio.TaskGroup() as group:
            group.create_task(step())

    async with a_channel(1) as (client, channel):
        async with worker(channel, max_deliveries=1, dead_letters="failed") as jobs:
            await run_for(5, jobs, job)
        (letter,) = await read(client, "failed")
    assert origin(letter)["reason"].endswith("KeyError: 'currency'; OSError: disk")
    assert letter.properties.get("woodpecker.dead.reason").decode() == origin(letter)["reason"]


def test_properties_are_a_dict_of_bytes_that_also_finds_names_in_text():
    found = wp.Message(b"", properties={"größe": "1"}).properties
    assert found == {"größe".encode(): b"1"}
    assert (found["größe"], found.get("größe"), "größe" in found) == (b"1", b"1", True)
    assert (found.get("other", 7), "\ud800" in found, 5 in found) == (7, False, False)
    with pytest.raises(KeyError, match="other"):
        found["other"]
    assert b"woodpecker" not in pickle.dumps(found)


@on_virtual_time
async def test_a_coroutine_is_cancelled_at_its_time_limit_and_others_are_not():
    ended = []

    async def job(message):
        try:
            if message.payload == b"2":
                raise TimeoutError("its own")
            await asyncio.sleep(9 + 2 * int(message.payload))
        finally:
            ended.append(int(message.payload))

    async with a_channel(3) as (client, channel):
        async with worker(channel, ack_wait_s=2, max_deliveries=1, dead_letters="failed") as jobs:
            await run_for(30, jobs, job, concurrency=3, timeout_s=10)
        reasons = [origin(one)["reason"] for one in await read(client, "failed")]
    assert ended == [2, 0, 1]
    assert reasons[0].endswith("TimeoutError: its own")
    assert reasons[1].endswith("the job took longer than timeout_s=10")
    assert len(reasons) == 2


@pytest.mark.parametrize("concurrency", [1, 4])
async def test_a_pool_that_stays_broken_ends_the_run_and_costs_no_delivery(concurrency):
    with ThreadPoolExecutor(1, initializer=lambda: 1 / 0) as pool:
        assert isinstance(pool.submit(int).exception(), BrokenExecutor)

        def job(_):
            try:
                pool.submit(int)
            except BrokenExecutor as error:
                raise OSError("wrapped") from error

        async with in_real_time(8) as (channel, jobs):
            with pytest.raises(BrokenExecutor, match="processes="):
                await run_for(20, jobs, job, concurrency=concurrency)
            await jobs.close()
            async with worker(channel) as others:
                assert [(await anext(others)).delivery_count for _ in range(8)] == [1] * 8


@pytest.mark.parametrize("is_shared", [False, True])
@on_virtual_time
async def test_jobs_are_blamed_for_a_pool_that_breaks_only_if_it_is_their_own(is_shared):
    shared = BrokenExecutor()

    async def job(_):
        await asyncio.sleep(1)
        (future := Future()).set_exception(shared if is_shared else BrokenExecutor())
        future.result()

    async with a_channel(3) as (_, channel):
        with pytest.raises(BrokenExecutor) if is_shared else nullcontext():
            async with worker(channel, max_deliveries=1) as jobs:
                await run_for(10, jobs, job, concurrency=3)
        assert len(await drain(channel)) == (3 if is_shared else 0)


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


def test_a_blocking_job_fails_if_the_future_that_it_returns_does(three_jobs, pools):
    deliveries = []

    def job(message):
        deliveries.append(message.delivery_count)
        if len(deliveries) == 6:
            jobs.stop()
        return RETURNED["list"](*pools, message)

    with worker(three_jobs) as jobs:
        (watchdog := threading.Timer(20, jobs.stop)).start()
        jobs.run(job, retry_delay_s=0)
        watchdog.cancel()
    assert sorted(deliveries) == [1, 1, 1, 2, 2, 2]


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
        for name in ("processes", "timeout_s"):
            for value in (0, -1, "1", True, float("nan"), 10**12):
                with pytest.raises(wp.InvalidRequest, match=name):
                    jobs.run(print, **{"processes": 1, name: value})
        for function, options, text in (
            (print, {"timeout_s": 1}, "cannot stop a plain function"),
            (print, {"processes": 2, "concurrency": 3}, "leave out concurrency"),
            (lambda _: None, {"processes": 1}, "picklable"),
        ):
            with pytest.raises(wp.InvalidRequest, match=text):
                jobs.run(function, **options)
        with pytest.raises(wp.InvalidRequest, match="is above"):
            jobs.run(print, retry_delay_s=600)
    assert three_jobs.lag("w").messages == 3
