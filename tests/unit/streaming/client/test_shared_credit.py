"""A worker that waits for each acknowledgement gets its next job together with the confirmation."""

import asyncio

import pytest
from tests.unit.streaming.client.test_shared import a_channel, fill, worker

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.streaming import Standalone
from woodpecker.streaming.client.queues.work_stream import WorkLane
from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.node.queues.progress import ProgressWriter
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.streaming.work_frames import Jobs, Settled
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_the_next_job_is_sent_with_the_confirmation(monkeypatch):
    sent, put = [], Outbox.put

    def note(outbox, frame, *size):
        sent.append((type(frame), outbox.backlog))
        put(outbox, frame, *size)

    async with a_channel(10) as (_, channel), worker(channel, prefetch=1) as jobs:
        message = await anext(jobs)
        monkeypatch.setattr(Outbox, "put", note)
        await jobs.ack(message)
        await jobs.flush()
        assert sent == [(Settled, 0), (Jobs, 1)]


@on_virtual_time
@pytest.mark.parametrize(("write_ms", "order"), [(10, [Settled, Jobs]), (100, [Jobs, Settled])])
async def test_the_next_job_waits_longer_if_each_is_confirmed(monkeypatch, write_ms, order):
    sent, put, after_all = [], Outbox.put, Sequencer.after_all

    def note(outbox, frame, *size):
        sent.append(type(frame))
        put(outbox, frame, *size)

    def later(sequencer, answer):
        asyncio.get_running_loop().call_later(write_ms / 1000, after_all, sequencer, answer)

    async with a_channel(10) as (_, channel), worker(channel, prefetch=1) as jobs:
        await jobs.ack(await anext(jobs))
        await jobs.flush()
        message = await anext(jobs)
        with monkeypatch.context() as slow:
            slow.setattr(Outbox, "put", note)
            slow.setattr(Sequencer, "after_all", later)
            await jobs.ack(message)
            await jobs.flush()
        assert sent == order


@on_virtual_time
async def test_jobs_keep_coming_while_the_log_confirms_nothing(monkeypatch):
    async with a_channel(10) as (_, channel), worker(channel, prefetch=1) as jobs:
        with monkeypatch.context() as stalled:
            stalled.setattr(ProgressWriter, "write", lambda _: None)
            async with asyncio.timeout(0.01):
                for number in range(10):
                    message = await anext(jobs)
                    assert int(message.payload) == number
                    await jobs.ack(message)


@pytest.mark.parametrize("fails", [False, True])
async def test_on_a_socket_jobs_and_confirmations_wake_no_further_task(
    tmp_path, monkeypatch, fails
):
    at_once, take = set(), WorkLane._take

    def note(lane, frame, entry):
        if asyncio.current_task() is None:
            at_once.add(type(frame))
            if fails:
                raise ValueError("the task must then get the frame")
        take(lane, frame, entry)

    monkeypatch.setattr(WorkLane, "_take", note)
    async with (
        wp.connect(str(tmp_path)) as store,
        Standalone(store) as service,
        connect(service.address) as client,
    ):
        await fill(channel := await client.create_channel("jobs"), 10)
        async with worker(channel, prefetch=1) as jobs:
            for number in range(10):
                message = await anext(jobs)
                assert (int(message.payload), message.delivery_count) == (number, 1)
                await jobs.ack(message)
                await jobs.flush()
    assert at_once == {Jobs, Settled}
