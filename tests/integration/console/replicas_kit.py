"""Real replicas that run beside a test, in a thread of their own."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager

from tests.integration.console.browser_kit import running
from tests.integration.console.console_kit import MARKUP
from tests.integration.monitoring.test_replica_alerts import Tally

from woodpecker.app.streaming import connect

POISON = f"poison {MARKUP} \x1b[31m \u202e\nnext line"
BEHIND = 7


@contextmanager
def with_replicas(address: str, name: str) -> Iterator[None]:
    """Create a channel with the replicas "search", "broken", and "shard" of partition 1.

    Each has two snapshots, and "broken" has failed ``BEHIND`` messages before the end.
    """
    is_ready, is_over = threading.Event(), threading.Event()

    async def follow() -> None:
        async with connect([address]) as client, AsyncExitStack() as stack:
            stack.callback(is_ready.set)
            channel, broken = await client.create_channel(name, partitions=2), Tally()
            replicas = [
                await Tally().open(stack, channel, "search"),
                await broken.open(stack, channel, "broken"),
                await Tally().open(stack, channel.partition(1), "shard"),
            ]
            producer = await stack.enter_async_context(channel.partition(1).producer())
            for _ in range(2):
                await producer.send(b"row")
                for replica in replicas:
                    await replica.catch_up()
                    await replica.snapshot()
            broken.error = ValueError(POISON)
            await producer.send_many([b"row"] * BEHIND)
            async with asyncio.timeout(60):
                while [
                    (node.state, node.lag_messages)
                    for replica in await channel.replicas()
                    for node in replica.nodes
                ] != [("failed", BEHIND), ("following", 0), ("following", 0)]:
                    await asyncio.sleep(0.2)
            is_ready.set()
            await asyncio.to_thread(is_over.wait)

    with running(follow):
        try:
            assert is_ready.wait(120)
            yield
        finally:
            is_over.set()
