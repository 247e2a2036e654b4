"""A message that finds its queue idle is delivered exactly as a round would deliver it."""

from __future__ import annotations

import asyncio
import random

import pytest
from tests.seeds import seeds
from tests.unit.streaming.node.queue_kit import Working, a_channel, open_queue

from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.node.queues.queue import UNLIMITED, Queue
from woodpecker.testing.virtual import on_virtual_time

ANSWERS = (*[Disposition.ACK] * 6, Disposition.NACK, Disposition.RELEASE)


@on_virtual_time
async def history(seed):
    """Return the workers' jobs and the queue's state after each of some random steps."""
    chance, seen = random.Random(seed), []
    async with a_channel() as (_, member, producing):
        queue = await open_queue(member, ack_wait_ms=1_050)
        workers = [Working(queue, credit=chance.choice((0, 1, 50))) for _ in range(3)]
        for step in range(40):
            working = chance.choice(workers)
            if chance.random() < 0.5:
                await producing.put(*[b"%d" % step] * chance.choice((1, 1, 1, 3)))
            elif working.jobs and chance.random() < 0.8:
                job = working.jobs.pop(0)
                working.worker.settle(chance.choice(ANSWERS), [(job.offset, job.offset + 1)])
            else:
                working.worker.set_credit(chance.choice((0, 1, 5)), UNLIMITED)
            await asyncio.sleep(0.2)
            state = queue.describe()
            jobs = [[(j.offset, j.payload, j.deliveries) for j in one.jobs] for one in workers]
            left = [(one.worker.credit, one.worker.credit_bytes) for one in workers]
            seen.append((jobs, left, state.first, state.waiting, state.running))
    return seen


@pytest.mark.parametrize("seed", seeds(20, fast=2))
def test_workers_cannot_tell_whether_a_round_has_run(seed, monkeypatch):
    with_shortcut = history(seed)
    monkeypatch.setattr(Queue, "_is_lone", lambda *_: False)
    assert history(seed) == with_shortcut


@on_virtual_time
async def test_a_lone_job_needs_no_round_and_its_lock_still_expires(monkeypatch):
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member, ack_wait_ms=1_000))
        await asyncio.sleep(0.1)
        with monkeypatch.context() as patch:
            patch.setattr(Queue, "run", None)
            await producing.put(b"job")
            assert [job.deliveries for job in await working.next(1)] == [1]
        assert [job.deliveries for job in await working.next(1)] == [2]


@on_virtual_time
async def test_a_later_read_does_not_scan_the_jobs_that_were_passed_on():
    async with a_channel() as (_, member, producing):
        working = Working(await open_queue(member))
        await producing.put(b"a", b"b")
        await working.next(2)
        await producing.put(b"alone")
        await working.next(1)
        assert working.queue._payloads._ahead == (3, working.handouts[-1].chunk.seq)
