"""A client follows a channel into the logs that are split off. No parent forwards anything here."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.client.kit import NODES, PCHANNEL, serving

from woodpecker.errors import NotWritten, Unavailable
from woodpecker.streaming.client.connection.moves import Moves
from woodpecker.streaming.core.cluster.assignment_map import EMPTY_MAP
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.frames import Attach, KeepAlive
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_an_idle_handle_reaches_the_grandchild():
    async with serving() as (service, client):
        channel = await client.open_channel("orders")
        for node in NODES[1:]:
            service.split(node)
        async with channel.producer() as producer:
            await producer.send(b"a")
        assert [one.payload async for one in channel.consume(end="tail")] == [b"a"]
        assert channel.pchannel == "p5001"


@on_virtual_time
async def test_a_waiting_request_goes_to_the_child_while_the_parent_has_no_leader():
    async with serving() as (service, client):
        channel = await client.open_channel("orders")
        service.move("n1", serving=False)
        await asyncio.sleep(1)
        asking = asyncio.create_task(channel.read_point())
        await asyncio.sleep(1)
        service.split("n2")
        await asking
        assert service.seen[-1].pchannel == "p5000"


@on_virtual_time
async def test_an_open_transaction_is_kept_alive_at_the_child():
    async with serving() as (service, client):
        channel = await client.open_channel("orders")
        async with channel.producer() as producer, producer.transaction() as txn:
            await txn.send(b"a")
            await asyncio.sleep(1)
            service.split("n2")
            service.seen.clear()
            await asyncio.sleep(30)
            assert {type(one) for one in service.seen} == {Attach, KeepAlive}
        assert service.payloads == [b"a"]


@on_virtual_time
async def test_a_message_keeps_its_deadline_and_errors_name_the_child_without_a_leader():
    async with serving(timeout_s=10) as (service, client):
        channel = await client.open_channel("orders")
        producer = await channel.producer().open()
        service.move("n1", serving=False)
        service.cut()
        await asyncio.sleep(1)
        sending = asyncio.ensure_future(producer.send(b"a"))
        await asyncio.sleep(8)
        service.split("n2", serving=False)
        with pytest.raises(NotWritten):
            await asyncio.wait_for(sending, 3)
        with pytest.raises(Unavailable, match="p5000"):
            await channel.producer().open()


@on_virtual_time
async def test_a_handle_returns_to_the_parent_when_a_backup_from_before_the_split_is_restored():
    async with serving() as (service, client):
        service.split("n2")
        channel = await client.open_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"a")
            service.epoch, service.map, service.pchannel = 2, EMPTY_MAP, PCHANNEL
            service.push("n1", serving=False)
            await asyncio.sleep(1)
            # So far, this could be a new coordinator that has not read the splits yet.
            await producer.send(b"b")
            service.move("n1")
            await producer.send(b"c")
        assert [one.payload async for one in channel.consume(end="tail")] == [b"a", b"b", b"c"]
        assert channel.pchannel == PCHANNEL


@on_virtual_time
async def test_a_handle_finds_its_partition_when_a_restored_store_is_split_differently():
    async with serving() as (service, client):
        service.split("n2")
        channel = await client.open_channel("orders")
        async with channel.producer() as producer:
            await producer.send(b"a")
            # The child's name exists again, but it now holds other partitions.
            (undone,) = service.map.holders.cessions
            service.epoch, service.pchannel = 2, PCHANNEL
            service.map = replace(service.map, holders=Holders([replace(undone, slots=(99,))]))
            service.move("n1")
            await asyncio.sleep(1)
            assert channel.pchannel == PCHANNEL
            await producer.send(b"b")
        assert [one.payload async for one in channel.consume(end="tail")] == [b"a", b"b"]


@on_virtual_time
async def test_kafkas_metadata_waits_for_a_child_that_is_opening():
    async with serving() as (service, client):
        moves = Moves(client.environment.routing, service.runtime)
        await asyncio.sleep(1)
        service.split("n2", serving=False)
        await asyncio.sleep(0.6)
        waiting = asyncio.create_task(moves.wait())
        await asyncio.sleep(0.3)
        assert not waiting.done()
        service.move("n2")
        await asyncio.wait_for(waiting, 0.1)
