"""A flood and a steady load of one Kafka producer, on the model of the distant bucket."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.kafka import Producer, requests_of, service_on
from woodpecker.bench.distant.model import ModelBucket

BATCH_BYTES = 128 << 10
WARM_UP_S = 2.0  # in which the window opens


@asynccontextmanager
async def producer_on(bucket: ModelBucket) -> AsyncIterator[Producer]:
    """Start a service as ``service_on`` does, and yield its producer."""
    async with service_on(bucket) as service:
        yield service.producer


async def flood_mb_s(
    bucket: ModelBucket, *, seconds: float, batch_bytes: int = BATCH_BYTES
) -> float:
    """Send as fast as the broker reads, and return the rate of acknowledgements."""

    async def flood() -> None:
        for frame in requests_of(batch_bytes):
            await producer.send(frame)

    async with producer_on(bucket) as producer:
        flooding = asyncio.create_task(flood())
        try:
            await asyncio.sleep(WARM_UP_S)
            before = len(producer.latencies)
            await asyncio.sleep(seconds)
            if flooding.done():
                flooding.result()
            return (len(producer.latencies) - before) * batch_bytes / 1e6 / seconds
        finally:
            await cancel_and_wait(flooding)


async def steady_latencies(bucket: ModelBucket, *, seconds: float, rate: float) -> list[float]:
    """Send ``rate`` messages of 1 KiB a second, and return the seconds until their responses."""
    async with producer_on(bucket) as producer:
        for _, frame in zip(range(round(seconds * rate)), requests_of(1024), strict=False):
            await producer.send(frame)
            await asyncio.sleep(1 / rate)
        await asyncio.sleep(WARM_UP_S)
        return producer.latencies
