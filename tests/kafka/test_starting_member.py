"""A member that starts answers Kafka's clients only once the other members name it.

Otherwise, librdkafka drops it with the requests in flight, and a consumer does not join its group.
"""

import asyncio
from contextlib import AsyncExitStack, suppress

from tests.integration.cluster.test_members import Cluster

from woodpecker.base.host.ports import free_port
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.topics_api import MetadataRequest


async def ports_named_by(port):
    async with KafkaClient("127.0.0.1", port) as client:
        return {one.port for one in (await client.ask(MetadataRequest(topics=[]))).brokers}


async def first_response_of(port, other):
    """Until the port is open, ask the other member too, so that it caches a list without it."""
    while True:
        await ports_named_by(other)
        with suppress(Unavailable):
            return await ports_named_by(port)
        await asyncio.sleep(0.01)


async def test_the_others_name_a_member_from_its_first_response_on(tmp_path):
    old, new, _ = Cluster(tmp_path).members
    old_port, new_port = free_port(), free_port()
    async with AsyncExitStack() as stack:
        for member, port in ((old, old_port), (new, new_port)):
            member.argv += ["--kafka", f"127.0.0.1:{port}"]
            stack.push_async_callback(member.kill)
        await old.start()
        for _ in ("the first start", "a start after a crash"):
            while new_port in await ports_named_by(old_port):
                await asyncio.sleep(0.05)
            new.spawn()
            assert await first_response_of(new_port, old_port) == {old_port, new_port}
            assert await ports_named_by(old_port) == {old_port, new_port}
            await new.kill()
