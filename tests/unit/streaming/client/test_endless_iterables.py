"""A call with a limit stops taking from an iterable as soon as it has passed that limit."""

import pytest
from tests.unit.streaming.client.test_position_texts import payloads
from tests.unit.streaming.client.test_shared import a_channel

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time

MIB = bytes(1 << 20)


def too_many(item, most):
    """Yield one item more than the limit allows, and fail the test if another is taken."""
    for _ in range(most + 1):
        yield item
    pytest.fail("it has taken more than it needs to refuse")


@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize(
    ("item", "most"),
    [(b"", 100_000), (MIB, 16), (bytearray(MIB), 16), (wp.Message(MIB[1:], key=b"k"), 16)],
    ids=["count", "bytes", "buffers", "messages"],
)
@on_virtual_time
async def test_a_batch_of_messages(partitions, item, most):
    async with (
        a_channel(partitions=partitions) as (_, channel),
        channel.producer() as producer,
        channel.replica(len) as replica,
        channel.partition(0).producer() as single,
    ):
        with pytest.raises(wp.InvalidRequest, match="send it in parts"):
            await producer.send_many(too_many(item, most))
        with pytest.raises(wp.InvalidRequest, match="send it in parts"):
            await replica.transact(producer, [b"k"], lambda: too_many(item, most))
        async with single.transaction() as transaction:
            with pytest.raises(wp.InvalidRequest, match="send it in parts"):
                await transaction.send_many(too_many(item, most))
        assert not await payloads(channel.consume(end="tail"))
        assert len(await single.send_many(item for _ in range(most))) == most


@on_virtual_time
async def test_the_channels_of_a_broadcast():
    async with a_channel() as (client, _):
        with pytest.raises(wp.InvalidRequest, match="1 to 1000 targets"):
            await client.broadcast(too_many("jobs", 1000), b"")


@pytest.mark.parametrize(
    ("item", "most"),
    [
        (b"", 1 << 20),
        (MIB, 128),
        (wp.Entry(MIB), 128),
        (wp.Entry(b"", headers={b"": MIB[8:]}), 64),
    ],
    ids=["count", "bytes", "entries", "headers"],
)
async def test_a_batch_of_entries(item, most):
    async with (
        wp.connect("memory://") as store,
        (await store.create_log("events")).open_writer() as writer,
    ):
        with pytest.raises(wp.InvalidRequest, match="at most"):
            await writer.append_many(too_many(item, most))
        with pytest.raises(wp.InvalidRequest, match="at most"):
            writer.submit_many(too_many(item, most))
        with pytest.raises(wp.InvalidRequest, match="one for each"):
            writer.submit_many([b""], headers=too_many((), 1))
        with pytest.raises(wp.InvalidRequest, match="at most"):
            await writer.append(b"", headers=too_many((b"", MIB[8:]), 64))
        assert await writer.append_many(item for _ in range(2)) == range(2)


def reusing_a_buffer():
    buffer = bytearray(1)
    for buffer[0] in b"abc":
        yield buffer


async def test_a_generator_may_reuse_its_buffer():
    async with wp.connect("memory://") as store:
        async with (log := await store.create_log("events")).open_writer() as writer:
            await writer.append_many(reusing_a_buffer())
        assert await payloads(log.read(end="tail")) == [b"a", b"b", b"c"]
        async with wp.streaming.Standalone(store) as service, service.connect() as client:
            async with (channel := await client.create_channel("rows")).producer() as producer:
                await producer.send_many(reusing_a_buffer())
            assert await payloads(channel.consume(end="tail")) == [b"a", b"b", b"c"]
