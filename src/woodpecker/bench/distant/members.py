"""Three members on the model of the distant bucket, under a steady load of keyed messages."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from woodpecker.bench.distant.distance import Traffic
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.log.rules.costs import MONTH_S, price_of
from woodpecker.server.tally import Tally
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.settings import StreamSettings
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.testing.servers.members import SimulatedMember

NAMES = ("member-1", "member-2", "member-3")
PAYLOAD = bytes(100)
PARTITIONS, SETTLE_S = 32, 2.0


def cost_per_month(traffic: Traffic, seconds: float) -> float:
    """Return what a month would cost at S3's prices, if ``traffic`` took ``seconds``."""
    dollars = sum(count * price_of(kind) for kind, count in traffic.requests.items())
    return dollars * MONTH_S / seconds


@asynccontextmanager
async def member_on(
    bucket: ModelBucket, network: MemoryNetwork, name: str, settings: StreamSettings
) -> AsyncIterator[SimulatedMember]:
    """Run a member that knows what its own requests to the bucket cost."""
    tally = Tally("streaming", 0.0)
    async with (
        bucket.connect(observer=tally) as store,
        SimulatedMember(store, network, name, settings, spent=tally.spent) as member,
    ):
        yield member


@asynccontextmanager
async def three_members(
    bucket: ModelBucket, settings: StreamSettings
) -> AsyncIterator[StreamingClient]:
    """Start the members, and yield a client of theirs."""
    network = MemoryNetwork(bucket.runtime)
    async with AsyncExitStack() as stack:
        for name in NAMES:
            await stack.enter_async_context(member_on(bucket, network, name, settings))
        client = StreamingClient(network.dialer("client"), NAMES, runtime=bucket.runtime)
        yield await stack.enter_async_context(client)


async def send_steadily(channel: Channel, seconds: float, *, rate: float) -> list[float]:
    """Send ``rate`` keyed messages a second, and return the seconds until each was acknowledged."""
    loop, latencies = asyncio.get_running_loop(), list[float]()

    def note(sent_at: float, _: object) -> None:
        latencies.append(loop.time() - sent_at)

    async with channel.producer() as producer:
        for number in range(round(seconds * rate)):
            sent = producer.submit(PAYLOAD, key=b"%d" % number)
            sent.add_done_callback(partial(note, loop.time()))
            await asyncio.sleep(1 / rate)
    return latencies


async def steady_cost(
    bucket: ModelBucket, *, settings: StreamSettings, seconds: float, rate: float
) -> float:
    """Return what a month of a steady load on a channel with 32 partitions costs."""
    async with three_members(bucket, settings) as client:
        channel = await client.create_channel("orders", partitions=PARTITIONS)
        # The first messages also open segments and producer sessions.
        sending = asyncio.ensure_future(send_steadily(channel, SETTLE_S + seconds, rate=rate))
        await asyncio.sleep(SETTLE_S)
        before = bucket.traffic()
        await asyncio.sleep(seconds)
        traffic = bucket.traffic() - before
        await sending
    return cost_per_month(traffic, seconds)
