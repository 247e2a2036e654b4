"""Workers that use a real leader's queues directly, on virtual time."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass

from tests.unit.streaming.node.kit import VCID, one_node, produce, until

from woodpecker.streaming.core.queues.records import Disposition, QueueSettings
from woodpecker.streaming.core.queues.spans import merged
from woodpecker.streaming.node.queues.queue import UNLIMITED

NAME = "jobs"
OTHER = 8  # a second channel, without which the log is not archived
ARCHIVING = {"archive_interval_ms": 1000, "archive_min_age_ms": 1000, "archive_block_bytes": 200}


@dataclass
class Job:
    offset: int
    payload: bytes
    deliveries: int
    generation: int


class Working:
    """A worker that collects what it is given. ``options`` are those of ``Queue.attach``."""

    def __init__(self, queue, credit=1000, **options):
        self.jobs = []
        self.handouts = []
        self.ended = None
        self.queue = queue
        self.worker = queue.attach(self._take, self._end, **options)
        self.worker.add_credit(credit, UNLIMITED)

    def _take(self, handouts):
        self.handouts += handouts
        for one in handouts:
            payloads = one.outgoing().messages.payloads
            for offset, payload in zip(range(one.first, one.end), payloads, strict=True):
                self.jobs.append(Job(offset, bytes(payload), one.deliveries, one.generation))

    def _end(self, refusal):
        assert self.ended is None
        self.ended = refusal

    async def next(self, count):
        """Return the next jobs, after making sure that no more follow at once."""
        await until(lambda: len(self.jobs) >= count, within_s=120)
        await asyncio.sleep(0.2)
        jobs, self.jobs = self.jobs, []
        assert len(jobs) == count, jobs
        return jobs

    async def payloads(self, count):
        return [job.payload for job in await self.next(count)]

    async def say(self, disposition, *jobs, **more):
        """Settle jobs durably, and return the ranges that were refused."""
        ranges = merged((job.offset, job.offset + 1) for job in jobs)
        refused = self.worker.settle(disposition, ranges, generation=jobs[0].generation, **more)
        await self.queue.durable()
        return refused

    async def ack(self, *jobs):
        return await self.say(Disposition.ACK, *jobs)


@asynccontextmanager
async def a_channel(**settings):
    """Yield a cluster, its one member and a producer, with the channels ``VCID`` and ``OTHER``."""
    async with one_node(**settings) as (cluster, member):
        await cluster.create(member, OTHER)
        yield cluster, member, await produce(cluster, member, "a")
    for one in cluster.members.values():
        assert one.node._context.queue_load.unfinished == 0


async def open_queue(member, name=NAME, *, start=0, **settings):
    return await member.leader.queues.open(VCID, name, QueueSettings(**settings), start)


async def next_leader(cluster):
    """Let a new member take the log over, and return it."""
    member = await cluster.node(f"n{len(cluster.members) + 1}")
    await cluster.assign(member)
    return member


def row_of(member, name=NAME):
    return member.leader.sequencer.fold.queues[VCID, name]
