"""A second standalone service is refused, and a crashed one is replaced [C134]."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_store
from tests.unit.tools.backup.kit import Address, read, send

import woodpecker as wp
from woodpecker.streaming import Standalone, standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.records import COORDINATOR, NODES
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture(params=["SETTINGS", "BUCKET_SETTINGS"])
def settings(request, monkeypatch):
    chosen = getattr(standalone, request.param)
    monkeypatch.setattr(standalone, "settings_for", lambda _: chosen)
    return chosen


@on_virtual_time
async def test_the_second_service_is_refused_and_the_first_keeps_running(settings):
    async with a_store() as store, Standalone(store) as first, first.connect() as client:
        channel, second = await client.create_channel("t"), Standalone(store)
        with pytest.raises(wp.Conflict, match="already running"):
            await second.__aenter__()
        with pytest.raises(wp.Closed):
            second.connect()
        await asyncio.sleep(settings.session_ttl_ms / 1000)
        await send(channel, [1])
        assert await read(channel) == [1]


@on_virtual_time
async def test_it_is_refused_beside_a_cluster():
    async with (
        a_store() as store,
        (address := Address(store)).serving(store),
        address.connect() as client,
    ):
        await client.create_channel("t")
        with pytest.raises(wp.Conflict, match="connect to it at here"):
            await Standalone(store).__aenter__()


@on_virtual_time
async def test_after_a_crash_one_of_two_newcomers_serves_within_a_session(settings):
    async with a_store() as store, AsyncExitStack() as stack:
        runtime = store.environment.runtime
        records = StreamRecords(store.environment.catalog.store, runtime)
        async with Standalone(store) as first, first.connect() as client:
            await send(await client.create_channel("t"), [1])
            keys = (COORDINATOR, NODES.key(standalone.NAME))
            running = {key: (await records.load(key)).record for key in keys}
        # A crash leaves the records as they were while the service ran.
        for key, record in running.items():
            await records.change(key, lambda _, record=record: record)
        began_ms = runtime.monotonic_ms()
        starts = [stack.enter_async_context(Standalone(store)) for _ in range(2)]
        outcomes = {type(one): one for one in await asyncio.gather(*starts, return_exceptions=True)}
        assert set(outcomes) == {Standalone, wp.Conflict}
        async with outcomes[Standalone].connect() as client:
            assert await read(await client.open_channel("t")) == [1]
        assert runtime.monotonic_ms() - began_ms < settings.session_ttl_ms + 1_500


@on_virtual_time
async def test_a_server_that_restarts_as_a_member_is_not_reported_as_missing():
    async with a_store() as store:
        runtime, address = store.environment.runtime, Address(store)
        records = StreamRecords(store.environment.catalog.store, runtime)
        async with Standalone(store) as first, first.connect() as client:
            await send(await client.create_channel("t"), [1])
        stopped = (await records.load(NODES.key(standalone.NAME))).record
        worker = replace(stopped, node=f"{standalone.NAME}.worker-2")
        await records.put(NODES.key(worker.node), worker, expect=None)
        began_ms = runtime.monotonic_ms()
        async with address.serving(store, host="machine"), address.connect() as client:
            assert await read(await client.open_channel("t")) == [1]
            assert runtime.monotonic_ms() - began_ms < standalone.SETTINGS.session_ttl_ms
            state = await ask_coordinator(client.environment, DescribeCluster(), "describe")
            assert [one.node for one in state.nodes] == ["n1"]


@on_virtual_time
async def test_a_new_member_keeps_the_record_of_a_running_server():
    async with a_store() as store, Standalone(store), Address(store).serving(store, host="machine"):
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        assert (await records.load(NODES.key(standalone.NAME))).record.is_up
