"""A member that is starting names no partition without a leader, if one is about to come."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka.txn_kit import Broker, Cluster

from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.client.connection.moves import STARTING_MS, FirstLeaders
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


@asynccontextmanager
async def starting_member():
    """Yield a cluster in which nobody takes the log of topic ``a``, and a member that starts."""
    async with Cluster() as cluster:
        for broker in cluster.brokers.values():
            broker.node.refuse_assignments()
        await cluster.brokers["n1"].node.release_all()
        new = cluster.brokers["n4"] = await Broker(cluster, "n4").start()
        new.node.refuse_assignments()
        await asyncio.sleep(1)
        yield cluster, new


async def has_leader(broker, topic):
    answer = await broker.connect().ask(MetadataRequest(topics=[MetadataTopic(name=topic)]))
    return answer.topics[0].partitions[0].leader_id >= 0


@on_virtual_time
async def test_metadata_waits_for_a_leader_that_comes_soon():
    async with starting_member() as (cluster, new):
        asking = asyncio.ensure_future(has_leader(new, "a"))
        await asyncio.sleep(0.5)
        assert await has_leader(new, "b")
        assert not asking.done()
        await cluster.add("n5")
        assert await asking


@on_virtual_time
async def test_a_log_that_cannot_open_delays_no_later_request():
    async with starting_member() as (cluster, new):
        async with asyncio.timeout(STARTING_MS / 1000):
            assert not await has_leader(new, "a")
        began_ms = cluster.runtime.monotonic_ms()
        assert not await has_leader(new, "a")
        assert cluster.runtime.monotonic_ms() - began_ms < 100


@on_virtual_time
async def test_metadata_does_not_name_the_previous_process_of_its_member():
    async with Cluster() as cluster:
        routing, node = (
            cluster.brokers["n0"]._native.environment.routing,
            cluster.brokers["n1"].node,
        )
        first = FirstLeaders(routing, cluster.runtime, node.node, "the next process")
        assert not await first.wait(["n2"])
        waiting = asyncio.ensure_future(first.wait(["n1", "n2"]))
        await asyncio.sleep(0.5)
        assert not waiting.done()
        await cluster.move("p1", "n2")
        async with asyncio.timeout(1):
            assert await waiting
