"""Kafka's clients do not stay with a member that has stepped aside."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import Wire
from tests.unit.server.test_rolling_restart import running

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import NAMES
from woodpecker.bench.distant.model import run_model
from woodpecker.kafka.server import KafkaServer
from woodpecker.kafka.wire.topics_api import MetadataRequest

pytestmark = pytest.mark.deep


async def hosts_from(wire):
    return {one.host for one in (await wire.ask(MetadataRequest(topics=[]))).brokers}


async def cut_and_repair(bucket):
    async with running(bucket) as (cluster, _):
        well, sick = cluster.coordinator, max(set(NAMES) - {cluster.coordinator})
        servers = {name: KafkaServer(bucket.runtime) for name in (well, sick)}
        for name, server in servers.items():
            await server.serve(cluster.brokers[name])

        def connect(name):
            return Wire(servers[name].connect(""), "test")

        staying, leaving = connect(well), connect(sick)
        assert await hosts_from(staying) == await hosts_from(leaving) == set(NAMES)
        cluster.network.hold(well, sick)
        await asyncio.sleep(45)
        assert leaving.is_closed
        assert await hosts_from(staying) == set(NAMES) - {sick}
        newcomer = connect(sick)
        await asyncio.sleep(0.01)
        assert newcomer.is_closed
        cluster.network.release(well, sick)
        # From the first connection that it accepts, the others must name it despite their caches.
        async with asyncio.timeout(60):
            while newcomer.is_closed:
                await hosts_from(staying)
                newcomer = connect(sick)
                await asyncio.sleep(0.01)
        assert await hosts_from(staying) == await hosts_from(newcomer) == set(NAMES)
        await asyncio.sleep(60)
        assert await hosts_from(staying) == await hosts_from(connect(sick)) == set(NAMES)
        for server in servers.values():
            await server.close()


def test_a_sick_member_is_no_broker_until_it_has_recovered():
    run_model(cut_and_repair, Distance())
