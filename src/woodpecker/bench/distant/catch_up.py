"""Consumers that catch up on one of 32 partitions, on the model of the distant bucket."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice

from woodpecker.bench.distant.distance import Traffic
from woodpecker.bench.distant.kafka import TOPIC, ModelService, requests_of, service_on
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Unavailable
from woodpecker.streaming.client.channel import Channel

VALUE_BYTES, RECORDS = 4 << 10, 16  # of a batch
FETCH_BYTES, FETCH_WAIT_MS = 1 << 20, 500  # the defaults of Kafka's clients
AGE_S = 180.0  # the manual promises fast reads for messages of this age
QUIET_BYTES, QUIET_S, QUIET_TRIES = 1 << 20, 3.0, 200


@dataclass(frozen=True, slots=True, kw_only=True)
class CatchUp:
    """What it took to read one partition from its start."""

    mb_s: float
    read_per_delivered: float  # bytes from the bucket for each byte of values


async def timed(
    read: Callable[[], Awaitable[int]], traffic: Callable[[], Awaitable[Traffic]]
) -> CatchUp:
    """Measure ``read``, which returns the bytes of the values that it has received."""
    loop, before = asyncio.get_running_loop(), await traffic()
    begin = loop.time()
    size_bytes = await read()
    seconds, used = loop.time() - begin, await traffic() - before
    return CatchUp(
        mb_s=size_bytes / 1e6 / seconds,
        read_per_delivered=used.bytes["get"] / size_bytes,
    )


async def until_quiet(traffic: Callable[[], Awaitable[Traffic]]) -> None:
    """Wait until copying and merging have ended, because their bytes would count as a consumer's.

    Raises: Unavailable: the bucket is never idle.
    """
    for _ in range(QUIET_TRIES):
        before = await traffic()
        await asyncio.sleep(QUIET_S)
        if (await traffic() - before).bytes.total() < QUIET_BYTES:
            return
    raise Unavailable("the server does not finish its archive, so catching up cannot be measured")


async def read_natively(partition: Channel) -> int:
    """Read a partition from its start to its end, and return the bytes of its payloads."""
    size_bytes = 0
    async with partition.consume_batches(end="tail") as batches:
        async for batch in batches:
            size_bytes += sum(len(message.payload) for message in batch)
    return size_bytes


async def catch_up(bucket: ModelBucket, *, megabytes: int) -> tuple[CatchUp, CatchUp]:
    """Fill a topic and let it age. Then read one partition with Fetch and another natively."""

    async def traffic() -> Traffic:
        return bucket.traffic()

    async with service_on(bucket) as service:
        count = megabytes * 1_000_000 // (VALUE_BYTES * RECORDS)
        for frame in islice(requests_of(VALUE_BYTES, RECORDS), count):
            await service.producer.send(frame)
        await asyncio.sleep(AGE_S)
        await until_quiet(traffic)
        channel = await service.native.open_channel(TOPIC)
        return (
            await timed(partial(_fetch_all, service), traffic),
            await timed(partial(read_natively, channel.partition(1)), traffic),
        )


async def _fetch_all(service: ModelService) -> int:
    partition = await service.context.partitions.open(TOPIC, 0)
    start = offset = await partition.start_offset()
    while offset < partition.end:
        for batch in (await partition.fetch(offset, FETCH_BYTES, FETCH_WAIT_MS)).batches:
            offset = batch.base_offset + batch.count
    return (offset - start) * VALUE_BYTES
