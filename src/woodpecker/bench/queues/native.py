"""Woodpecker's shared subscriptions, through the public asyncio API."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from woodpecker.app.streaming import connect
from woodpecker.bench.queues.base import ACK_WAIT_S, Progress, Send

SUBSCRIPTION = "workers"


@dataclass(frozen=True, slots=True)
class NativeQueue:
    """See ``Queue``."""

    address: str
    name: str

    @asynccontextmanager
    async def producing(self) -> AsyncIterator[Send]:
        """See ``Queue``."""
        async with connect(self.address) as client:
            channel = await client.create_channel(self.name)
            async with channel.subscribe(SUBSCRIPTION, shared=True, ack_wait_s=ACK_WAIT_S):
                pass
            async with channel.producer() as producer:

                async def send(batches: Sequence[Sequence[bytes]]) -> None:
                    if len(batches) == len(batches[0]) == 1:
                        await producer.send(batches[0][0])
                    else:
                        await asyncio.gather(*map(producer.send_many, batches))

                yield send

    async def work(self, batch: int, progress: Progress) -> None:
        """See ``Queue``."""
        async with connect(self.address) as client:
            channel = await client.open_channel(self.name)
            async with channel.subscribe(SUBSCRIPTION, shared=True, prefetch=batch) as jobs:
                progress.ready()
                while True:
                    messages = await jobs.take(batch)
                    progress.received([message.payload for message in messages])
                    await jobs.ack(messages)
                    await jobs.flush()
                    progress.finished(len(messages))


class PlainQueue(NativeQueue):
    """Its workers have the default settings, and do not wait for their acknowledgements."""

    async def work(self, batch: int, progress: Progress) -> None:
        """Take one job after another until the process is killed."""
        async with connect(self.address) as client:
            channel = await client.open_channel(self.name)
            async with channel.subscribe(SUBSCRIPTION, shared=True) as jobs:
                progress.ready()
                async for message in jobs:
                    progress.received([message.payload])
                    await jobs.ack(message)
                    progress.finished(1)
