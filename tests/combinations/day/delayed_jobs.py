"""The value "delayed" of the choice "calls"."""

import asyncio

from tests.combinations.day.feature import Feature
from tests.combinations.day.merged_calls import _administrator, _connect
from tests.combinations.day.topics import Topic

JOBS = "delayed"


class DelayedJobs(Feature):
    """A queue delivers a job with a short delay, and keeps one that was sent before it."""

    def disturb(self, day):
        day.shell.create(JOBS, Topic())
        asyncio.run(_work(_administrator(day)))
        day.shell.delete(JOBS)


async def _work(driver):
    async with _connect(driver) as client:
        channel = await client.open_channel(JOBS)
        async with channel.producer() as producer:
            await producer.send(b"tomorrow", key="k", deliver_after_s=86_400)
            await producer.send(b"soon", key="k", deliver_after_s=0.1)
        async with channel.subscribe("w", shared=True) as jobs:
            job = await anext(jobs)
            assert (job.payload, job.delivery_count) == (b"soon", 1)
            await jobs.ack(job)
        assert (await channel.describe_queue("w")).delayed == 1
