"""Names many topics, and sends to each of them."""

from collections.abc import Sequence

from woodpecker.base.runtime.waves import in_waves
from woodpecker.bench.distant.members import PAYLOAD
from woodpecker.bench.pairs import Plan
from woodpecker.streaming.client.client import StreamingClient

FULL_SECONDS = 0.8
PARTITIONS_AT_ONCE = 1000


def scaled(count: int, plan: Plan) -> int:
    """Return ``count``, or less in proportion if the plan is shorter than the default."""
    return max(1, round(count * min(1.0, plan.seconds / FULL_SECONDS)))


def topic_names(count: int) -> list[str]:
    """Return ``count`` names in sorted order."""
    return [f"topic-{number:06}" for number in range(count)]


async def send_to_each(client: StreamingClient, names: Sequence[str], partitions: int = 1) -> None:
    """Open each channel, and send one message to each of its partitions."""

    async def send(name: str) -> None:
        channel = await client.open_channel(name)

        async def send_to(index: int) -> None:
            async with channel.partition(index).producer() as producer:
                await producer.send(PAYLOAD)

        await in_waves(send_to, range(partitions), PARTITIONS_AT_ONCE)

    await in_waves(send, names, PARTITIONS_AT_ONCE // partitions)
