"""Wall clocks that jump under a running cluster, or were wrong before it started."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.streaming.node.kit import Cluster

from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.servers.members import SimulatedMember
from woodpecker.testing.virtual import on_virtual_time

MINUTE_US = 60_000_000
HOUR_US = 60 * MINUTE_US


@asynccontextmanager
async def service(stores, members=1, *, clock_us=0):
    """A client, and the clock of each member by its name."""
    settings = replace(DEFAULTS, pchannels=1, expected_nodes=members, checkpoint_age_ms=2_000)
    clocks, running = {}, []
    for name in [f"m{number}" for number in range(members)]:
        site = stores.site()
        clocks[name], site.runtime.clock_jump_us = site.runtime, clock_us
        await site.client.open()
        running.append(SimulatedMember(site.client, stores.network, name, settings))
        await running[-1].start()
    try:
        dialer = stores.network.dialer("client")
        async with StreamingClient(dialer, list(clocks), runtime=stores.runtime) as client:
            yield client, clocks
    finally:
        for member in running:
            await member.stop()


async def send(channel):
    async with channel.producer() as producer:
        return (await producer.send(b"x")).tick


async def state_of(client):
    return await ask_coordinator(client.environment, DescribeCluster(), "look")


async def needs(client):
    return " ".join(need.text for need in needs_of(await state_of(client), []))


@on_virtual_time
async def test_a_machine_that_slept_stamps_the_right_time_within_a_minute():
    async with service(Cluster()) as (client, clocks):
        channel = await client.create_channel("events")
        await send(channel)
        clocks["m0"].clock_jump_us = 8 * HOUR_US
        await asyncio.sleep(30)
        assert abs(await send(channel) - clocks["m0"].now_us()) < MINUTE_US
        assert await needs(client) == ""


@on_virtual_time
async def test_a_clock_that_is_wrong_for_a_moment_leaves_no_trace():
    async with service(Cluster()) as (client, clocks):
        channel = await client.create_channel("events")
        clocks["m0"].clock_jump_us = 8 * HOUR_US
        await asyncio.sleep(5)
        clocks["m0"].clock_jump_us = 0
        await asyncio.sleep(20)
        assert abs(await send(channel) - clocks["m0"].now_us()) < MINUTE_US


@pytest.mark.parametrize(
    ("jump_us", "notice"),
    [(4 * MINUTE_US, "4 min behind"), (8 * HOUR_US, "sick: its clock is 28,800 s ahead")],
)
@on_virtual_time
async def test_an_owner_does_not_follow_a_jump_that_the_other_members_do_not_see(jump_us, notice):
    stores = Cluster()
    async with service(stores, members=3) as (client, clocks):
        channel = await client.create_channel("events")
        (pchannel,) = (await state_of(client)).pchannels
        clocks[pchannel.node].clock_jump_us = jump_us
        await asyncio.sleep(30)
        assert abs(await send(channel) - stores.runtime.now_us()) < MINUTE_US
        assert notice in await needs(client)


@on_virtual_time
async def test_a_jump_ahead_that_is_corrected_soon_costs_no_message():
    async with service(Cluster()) as (client, clocks):
        channel = await client.create_channel("events", retention_age_s=3_600)
        await send(channel)
        clocks["m0"].clock_jump_us = 8 * HOUR_US
        for _ in range(6):
            await asyncio.sleep(7)
            await send(channel)
        clocks["m0"].clock_jump_us = 0
        assert (await channel.count()).messages == 7


@on_virtual_time
async def test_a_server_whose_clock_was_ahead_serves_and_keeps_what_is_young():
    stores = Cluster()
    async with service(stores) as (client, _):
        ticks = [await send(await client.create_channel("events", retention_age_s=3_600))]
    for clock_us in (8 * HOUR_US, 0):
        async with service(stores, clock_us=clock_us) as (client, _):
            channel = await client.open_channel("events")
            ticks.append(await send(channel))
            if not clock_us:
                await asyncio.sleep(10)
                assert (await channel.count()).messages == 3
                assert "8.0 h ahead" in await needs(client)
    assert ticks == sorted(set(ticks))
