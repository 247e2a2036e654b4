"""What subscribers add to the bill of three members on the model of the distant bucket."""

import asyncio
from collections import Counter
from dataclasses import dataclass

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.distant.members import PAYLOAD, cost_per_month, three_members
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.errors import Unavailable
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.settings import DEFAULTS

SETTLE_S = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscribedLoad:
    """Channels that each get one message a second, and subscribers that are spread over them.

    Attributes:
        is_burst: whether all channels get their message at the same moment, or one after another.
    """

    channels: int
    subscribers: int
    seconds: float
    is_burst: bool = False


async def subscribed_cost(bucket: ModelBucket, load: SubscribedLoad) -> float:
    """Return what a month of the load costs. Raises: Unavailable if a subscriber fell behind."""
    async with three_members(bucket, DEFAULTS) as client, asyncio.TaskGroup() as group:
        channels = [await client.create_channel(f"c{number}") for number in range(load.channels)]
        acked = Counter[int]()
        gap_s = 0.0 if load.is_burst else 1 / load.channels
        work = [_send(channel, number * gap_s) for number, channel in enumerate(channels)]
        work += [
            _acknowledge(channels[n % load.channels], n, acked) for n in range(load.subscribers)
        ]
        tasks = [group.create_task(one) for one in work]
        await asyncio.sleep(SETTLE_S)
        before = bucket.traffic()
        await asyncio.sleep(load.seconds)
        traffic = bucket.traffic() - before
        await cancel_and_wait(*tasks)
    if any(acked[number] < load.seconds for number in range(load.subscribers)):
        raise Unavailable("a subscriber did not keep up, so the measured cost would be too low")
    return cost_per_month(traffic, load.seconds)


async def _send(channel: Channel, offset_s: float) -> None:
    loop = asyncio.get_running_loop()
    async with channel.producer() as producer:
        while True:
            await asyncio.sleep((offset_s - loop.time()) % 1)
            await producer.send(PAYLOAD)


async def _acknowledge(channel: Channel, number: int, acked: Counter[int]) -> None:
    async with channel.subscribe(f"s{number}") as subscription:
        async for message in subscription:
            await subscription.ack(message)
            acked[number] += 1
