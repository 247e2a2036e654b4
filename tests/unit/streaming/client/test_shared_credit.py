"""A worker that waits for each acknowledgement gets its next job together with the confirmation."""

import asyncio

from tests.unit.streaming.client.test_shared import a_channel, worker

from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.node.queues.progress import ProgressWriter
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
async def test_jobs_keep_coming_while_the_log_confirms_nothing(monkeypatch):
    async with a_channel(10) as (_, channel), worker(channel, prefetch=1) as jobs:
        with monkeypatch.context() as stalled:
            stalled.setattr(ProgressWriter, "write", lambda _: None)
            async with asyncio.timeout(0.01):
                for number in range(10):
                    message = await anext(jobs)
                    assert int(message.payload) == number
                    await jobs.ack(message)
