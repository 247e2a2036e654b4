"""All members name the same brokers, because librdkafka drops a broker that a response omits."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.unit.streaming.node.kit import Cluster
from tests.unit.streaming.test_wrong_clocks import service, state_of

from woodpecker.kafka.backend.brokers import FRESH_MS, NOTICE_MS, PATIENCE_MS, BrokerList
from woodpecker.streaming.codec.records import KAFKA_BROKERS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def two_members():
    """Yield a function that starts a member's list of brokers, and what lets lookups proceed."""
    cluster, may_look = Cluster(), asyncio.Event()
    may_look.set()

    async def of_other_stores(_addresses):
        await may_look.wait()
        return set()

    async with service(cluster, members=2) as (client, _), AsyncExitStack() as stack:
        await client.create_channel("events")

        async def start(node, *, waits=False, port=9092, incarnation=None):
            site = cluster.site()
            await site.client.open()
            records = StreamRecords(site.store, site.runtime)
            (known,) = [one for one in (await state_of(client)).nodes if one.node == node]
            incarnation = known.incarnation if incarnation is None else incarnation
            env = client.environment
            brokers = BrokerList(records, env, node, of_other_stores, incarnation=incarnation)
            await brokers.register([("", node, port)])
            brokers.start()
            stack.push_async_callback(brokers.close)
            if waits:
                await brokers.wait_until_listed(known.incarnation)
            return brokers

        yield start, may_look


async def nodes_of(brokers):
    return [broker.node for broker in await brokers.all("")]


@on_virtual_time
async def test_the_first_response_after_a_member_has_joined_names_it():
    async with two_members() as (start, _):
        first = await start("m0")
        assert await nodes_of(first) == ["m0"]
        second = await start("m1")
        assert await nodes_of(second) == ["m0", "m1"]
        await asyncio.sleep(1)
        assert await nodes_of(first) == ["m0", "m1"]


@on_virtual_time
async def test_requests_do_not_wait_for_the_store_once_all_addresses_are_known(monkeypatch):
    async with two_members() as (start, _):
        both = [await start("m0"), await start("m1")]
        await nodes_of(both[0])
        load, keys = StreamRecords.load, []

        async def noting(records, key, *more, **options):
            keys.append(key)
            return await load(records, key, *more, **options)

        monkeypatch.setattr(StreamRecords, "load", noting)
        for pause_s in (1, 10, 100):
            await asyncio.sleep(pause_s)
            assert [await nodes_of(brokers) for brokers in both] == [["m0", "m1"]] * 2
        assert KAFKA_BROKERS not in keys


@pytest.mark.parametrize(
    "earlier", ["an earlier process", ""], ids=["this version", "an older one"]
)
@on_virtual_time
async def test_the_addresses_of_an_earlier_process_are_replaced(earlier):
    async with two_members() as (start, _):
        await start("m1", port=1, incarnation=earlier)
        first = await start("m0")
        assert [broker.port for broker in await first.all("")] == [1, 9092]
        await start("m1", port=2, waits=True)
        assert [broker.port for broker in await first.all("")] == [2, 9092]


@on_virtual_time
async def test_a_refresh_that_hangs_delays_only_the_first_requests():
    async with two_members() as (start, may_look):
        first, clock = await start("m0"), asyncio.get_running_loop().time
        await nodes_of(first)
        await asyncio.sleep(10)
        may_look.clear()
        began = clock()
        for _ in range(5):
            assert await nodes_of(first) == ["m0"]
        assert clock() - began < 2 * PATIENCE_MS / 1000


@on_virtual_time
async def test_a_new_broker_waits_for_the_cached_lists_of_the_others():
    async with two_members() as (start, _):
        first = await start("m0")
        assert await nodes_of(first) == ["m0"]
        began = asyncio.get_running_loop().time()
        await start("m1", waits=True)
        assert asyncio.get_running_loop().time() - began < 2 * FRESH_MS / 1000
        assert await nodes_of(first) == ["m0", "m1"]


@on_virtual_time
async def test_only_a_broker_among_others_waits_for_a_coordinator_and_not_forever(caplog):
    async with two_members() as (start, _):
        clock = asyncio.get_running_loop().time
        for node, wait_ms in (("m0", 0), ("m1", NOTICE_MS + FRESH_MS)):
            brokers = await start(node)
            began = clock()
            await brokers.wait_until_listed("an incarnation that is not known yet")
            assert (clock() - began) * 1000 == pytest.approx(wait_ms, abs=100)
            assert ("no coordinator has listed" in caplog.text) == bool(wait_ms)
