"""The limits in docs/reference/channels.md are the true ones: the limit itself is accepted, and more is refused."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

MIB = 1 << 20


@asynccontextmanager
async def producing():
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        Standalone(store) as service,
        service.connect(timeout_s=20) as client,
    ):
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            yield channel, producer


@pytest.mark.parametrize("key", [None, b"k"])
@on_virtual_time
async def test_properties_of_64_kib(key):
    async with producing() as (channel, producer):
        whole = {b"a": bytes((32 << 10) - 1), b"b": bytes((32 << 10) - 1)}
        await producer.send(b"", key=key, properties=whole)
        assert [one.properties async for one in channel.consume(end="tail")] == [whole]
        with pytest.raises(wp.InvalidRequest, match="65537 bytes"):
            await producer.send(b"", key=key, properties={**whole, b"c": b""})


@on_virtual_time
async def test_4096_properties():
    async with producing() as (_, producer):
        await producer.send(b"", properties={str(at): "" for at in range(4096)})
        with pytest.raises(wp.InvalidRequest, match="4097 properties; the limit is 4096"):
            await producer.send(b"", properties={str(at): "" for at in range(4097)})


@on_virtual_time
async def test_a_batch_of_16_mib():
    async with producing() as (_, producer):
        assert len(await producer.send_many([bytes(MIB)] * 16)) == 16
        with pytest.raises(wp.InvalidRequest, match=f"{16 * MIB + 1} bytes is larger"):
            await producer.send_many([bytes(MIB)] * 16 + [b"x"])


@pytest.mark.deep
@on_virtual_time
async def test_a_message_of_64_mib_with_the_largest_key_and_properties():
    async with producing() as (_, producer):
        properties = {f"{at:016}": "" for at in range(4096)}
        assert await producer.send(bytes(64 * MIB), key=bytes(4096), properties=properties)


@on_virtual_time
async def test_a_ninth_open_transaction_is_refused():
    async with producing() as (channel, producer):
        async with AsyncExitStack() as stack:
            for _ in range(8):
                await (await stack.enter_async_context(producer.transaction())).send(b"x")
            async with asyncio.timeout(60):
                with pytest.raises(wp.Overloaded, match="8 open transactions"):
                    await stack.enter_async_context(producer.transaction())
                with pytest.raises(wp.Overloaded, match="8 open transactions"):
                    await producer.send(bytes(5 * MIB))
        async with producer.transaction() as transaction:
            await transaction.send(b"x")
        assert (await channel.count()).messages == 9


@on_virtual_time
async def test_transactions_wait_for_their_turn_as_long_as_others_end():
    async with producing() as (channel, producer):

        async def one():
            async with producer.transaction() as transaction:
                await transaction.send(b"x")
                await asyncio.sleep(15)

        await asyncio.gather(*(one() for _ in range(32)))
        assert (await channel.count()).messages == 32
