"""Ctrl-C leaves a blocking client usable wherever it strikes, and ``close`` outlasts the jobs."""

import asyncio
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client

import woodpecker as wp
from woodpecker.base.runtime.portal import Portal

# An interrupt may come between creating a coroutine and handing it over.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def is_interrupted(call, step):
    """Interrupt a call at one of the points where Python looks for signals, if it has that many."""
    steps = count()

    def strike(frame, event, _):
        is_own = frame.f_code.co_filename == __file__
        if event in ("call", "c_return") and not is_own and next(steps) == step:
            raise KeyboardInterrupt

    gc.disable()  # Python ignores an exception in a finalizer
    sys.setprofile(strike)
    try:
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
        gc.enable()
    return False


@pytest.mark.parametrize(
    "call",
    [
        lambda producer: producer.send(b""),
        lambda producer: producer.submit(b"").result(),
        lambda producer: producer.submit(b"").add_done_callback(id),
    ],
    ids=["send", "result", "callback"],
)
def test_the_client_works_after_an_interrupt_at_any_point(call):
    with (
        blocking_client() as client,
        client.create_channel("rows").producer() as producer,
        ThreadPoolExecutor(1) as other,
    ):
        step = 0
        while is_interrupted(lambda: call(producer), step):
            other.submit(producer.flush).result(30)
            step += 1
    assert step > 5


def test_an_interrupted_call_does_not_keep_running():
    portal, running = Portal(), []

    async def work():
        running.append(None)
        try:
            await asyncio.sleep(0.05)
        finally:
            running.pop()

    step = 0
    while is_interrupted(lambda: portal.call(work()), step):
        portal.call(asyncio.sleep(0))
        assert not running
        step += 1
    portal.close()
    assert step > 5


@pytest.mark.parametrize("concurrency", [1, 2])
def test_closing_a_queue_waits_for_the_jobs_of_another_thread(concurrency):
    has_begun, ended = threading.Event(), []

    def job(message):
        has_begun.set()
        while not jobs.is_stopped:
            client.list_channels()
        ended.append(message.payload)

    with blocking_client() as client, ThreadPoolExecutor(1) as other:
        channel = client.create_channel("rows")
        with channel.subscribe("work", shared=True) as jobs, channel.producer() as producer:
            producer.send(b"job")
            working = other.submit(jobs.run, job, concurrency=concurrency)
            assert has_begun.wait(30)
        assert ended == [b"job"]
        working.result(30)


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_job_may_close_its_own_queue(concurrency):
    with blocking_client() as client:
        channel = client.create_channel("rows")
        with channel.subscribe("work", shared=True) as jobs, channel.producer() as producer:
            producer.send(b"job")
            with pytest.raises(wp.Closed):
                jobs.run(lambda _: jobs.close(), concurrency=concurrency)
