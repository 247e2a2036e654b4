"""Six client libraries read on after a member is killed, and after it has returned.

Their requests for metadata wait for the next leader meanwhile, and their empty fetches end late.
"""

import asyncio
from contextlib import AsyncExitStack

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from tests.integration.cluster.test_members import Cluster
from tests.kafka.group_members.members import (
    LIBRARIES,
    PYTHON_LIBRARIES,
    WAIT_S,
    Topics,
    member_of,
    program_of,
    until,
)
from tests.kafka.test_cluster import start_for_kafka

pytestmark = pytest.mark.slow

PARTITIONS = 6


@pytest.mark.timeout(600)
async def test_every_library_reads_all_messages_across_a_failover(tmp_path):
    programs = {name: await program_of(name, tmp_path) for name in LIBRARIES + PYTHON_LIBRARIES}
    cluster, values = Cluster(tmp_path), set()
    async with AsyncExitStack() as stack:
        for server in cluster.members:
            stack.push_async_callback(server.stop)
        addresses = await start_for_kafka(cluster)
        topics = Topics(",".join(addresses))
        admin = AdminClient({"bootstrap.servers": topics.address, "log_level": 0})
        made = admin.create_topics([NewTopic("orders", PARTITIONS, 1)])["orders"]
        await asyncio.to_thread(made.result, WAIT_S)
        readers = {
            name: await stack.enter_async_context(member_of(program, topics, "orders"))
            for name, program in programs.items()
        }

        def behind():
            return [name for name, reader in readers.items() if not values <= set(reader.read)]

        def leaders():
            found = admin.list_topics("orders", WAIT_S)
            brokers = (
                found.brokers.get(p.leader) for p in found.topics["orders"].partitions.values()
            )
            return {f"{broker.host}:{broker.port}" for broker in brokers if broker}

        async def all_read_more():
            for partition in range(PARTITIONS):
                values.update(await topics.write("orders", 5, partition))
            assert await until(lambda: not behind()), behind()

        await all_read_more()
        address = min(await asyncio.to_thread(leaders))
        victim = cluster.members[addresses.index(address)]
        await victim.kill()
        await all_read_more()
        await victim.start()
        assert await until(lambda: address in leaders(), 2 * WAIT_S)
        await all_read_more()
