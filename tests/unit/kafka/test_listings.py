"""Clients ask every broker for its groups or transactions. No move may hide one from all of them."""

import asyncio

import pytest
from tests.unit.kafka.txn_kit import GROUP, ID, a_cluster, a_producer

from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.groups_api import ListGroupsRequest
from woodpecker.kafka.wire.transaction_admin_api import ListTransactionsRequest
from woodpecker.testing.virtual import on_virtual_time


async def listed_by(broker, name):
    """Repeat the request at the same broker while it is loading, as Java's client does."""
    wire = broker.connect()
    request = ListGroupsRequest() if name == GROUP else ListTransactionsRequest()
    while (answer := await wire.ask(request)).error_code:
        assert answer.error_code == Error.COORDINATOR_LOAD_IN_PROGRESS
    wire.close()
    if name == GROUP:
        return [one.group_id for one in answer.groups]
    return [one.transactional_id for one in answer.transaction_states]


@pytest.mark.deep
@pytest.mark.parametrize("name", [GROUP, ID], ids=["groups", "transactions"])
@on_virtual_time
async def test_a_listing_is_whole_while_a_log_moves_and_after_its_leader_dies(name):
    async def listing():
        parts = await asyncio.gather(*(listed_by(one, name) for one in cluster.brokers.values()))
        return {one for part in parts for one in part}

    async with a_cluster() as cluster:
        producer = await a_producer(cluster)
        await producer.write(b"1", 1)
        assert not await producer.end(commit=True)
        cluster.network.delay_ms = (0.5, 1.5)
        for broker in cluster.brokers.values():
            broker.site.on_objects.max_delay_ms = 10
        home = await cluster.brokers["n0"].context.groups.pchannel_of(name)
        target = "n1" if home == "p2" else "n2"
        moving, listings = asyncio.create_task(cluster.move(home, target)), []
        while not moving.done():
            listings.append(asyncio.create_task(listing()))
            await cluster.runtime.sleep_ms(5)
        assert await asyncio.gather(*listings) == [{name}] * len(listings)
        await cluster.kill(target)
        assert await listing() == {name}
