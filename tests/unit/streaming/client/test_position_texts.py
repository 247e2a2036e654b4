"""Every argument that takes a position also takes its text, which may come from anybody."""

import asyncio
from contextlib import suppress
from itertools import product

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client
from tests.unit.streaming.client.test_shared import a_channel

import woodpecker as wp
from woodpecker.streaming.core.position_text import numbers_in, text_of
from woodpecker.testing.virtual import on_virtual_time

GOOD = wp.Position(7).to_string()
BAD = [
    "", "undefined", "7", GOOD[:-1], GOOD + "A", "p1.", "p1.\0\ud800", "p1." + "A" * 100_000,
    "x" * 100_000, "\r\ndata: x", text_of([1, 2]), text_of([-1, 0, 0, 0, 0]),
    text_of([2**64 - 1, 0, 0, 0, 0]), text_of([1, -1, 0, 0, 0]), text_of([1, 0, 0, 0, 2**64 - 1]),
    text_of([1, 0, 0, 0, -1]), text_of([1, 0, 2**64 - 1, 0, 0]),
]  # fmt: skip


async def texts_of_sent(channel, count=3):
    async with channel.producer() as producer:
        return [(await producer.send(b"%d" % n, key=b"c")).to_string() for n in range(count)]


async def payloads(reader):
    return [message.payload async for message in reader]


def after(text):
    return wp.Position.from_string(text).after().to_string()


@on_virtual_time
async def test_a_text_as_start_and_end():
    async with a_channel() as (_, channel):
        first, second, third = await texts_of_sent(channel)
        assert await payloads(channel.consume(second, end="tail")) == [b"1", b"2"]
        assert await payloads(channel.consume([after(first)], end=third)) == [b"1"]
        assert await payloads(channel.consume({0: f" {third}\n"}, end="tail")) == [b"2"]
        assert (await channel.count(second)).messages == 2
        async with channel.subscribe("s", start=third) as subscription:
            assert (await anext(subscription)).payload == b"2"
        await channel.reset_subscription("s", second)
        await channel.trim(before=second)
        assert await payloads(channel.consume(end="tail")) == [b"1", b"2"]


@pytest.mark.parametrize("partitions", [1, 4])
@on_virtual_time
async def test_a_text_is_acknowledged_and_waited_for(partitions):
    async with a_channel(partitions=partitions) as (_, channel):
        first, _, third = await texts_of_sent(channel)
        assert partitions == 1 or wp.Position.from_string(first).partition
        async with channel.subscribe("s") as subscription:
            for _ in range(3):
                await anext(subscription)
            await subscription.ack(first)
            await subscription.wait_until(first)
            await subscription.ack_through(third)
            await subscription.catch_up(after(third))
        assert (await channel.lag("s")).messages == 0
        async with channel.replica((applied := []).extend) as replica:
            for written in (last := (await texts_of_sent(channel))[-1], [first, last]):
                await replica.wait_for(written)
                assert len(applied) == 6
        async with channel.consume() as reader:
            reading = asyncio.create_task(payloads(reader))
            await reader.catch_up(after(last))
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)


@on_virtual_time
async def test_other_text_is_refused_briefly():
    async def read(*args, **options):
        await payloads(channel.consume(*args, **options))

    async with (
        a_channel(1) as (client, channel),
        channel.subscribe("s") as subscription,
        channel.replica(len) as replica,
    ):
        calls = [
            read, lambda text: read([text]), lambda text: read(end=text), channel.count,
            subscription.ack, subscription.ack_through, subscription.wait_until,
            subscription.catch_up, replica.wait_for, lambda text: replica.wait_for([text]),
        ]  # fmt: skip
        for text in BAD:
            for call in calls:
                with pytest.raises(wp.InvalidRequest, match=r"position|bookmark") as raised:
                    await call(text)
                assert len(message := str(raised.value)) < 300
                assert message.isprintable()
        (foreign,) = await texts_of_sent(await client.create_channel("other"), 1)
        with pytest.raises(wp.InvalidRequest, match="does not belong to"):
            await read(foreign)


def test_the_blocking_api_takes_texts():
    with blocking_client() as client:
        channel = client.create_channel("rows")
        with channel.producer() as producer:
            first, second = (producer.send(b"%d" % n).to_string() for n in range(2))
        assert [message.payload for message in channel.consume(after(first), end="tail")] == [b"1"]
        with channel.subscribe("s") as subscription:
            next(messages := iter(subscription)), next(messages)
            subscription.ack(second)
            subscription.ack_through(first)
            subscription.wait_until(second)
            with pytest.raises(wp.InvalidRequest, match="to_string"):
                subscription.ack(second[:-1])
        assert channel.lag("s").messages == 0


@on_virtual_time
async def test_only_a_subscription_is_advised_to_reset():
    async with a_channel() as (_, channel):
        async with channel.subscribe("s"):
            first, _, third = await texts_of_sent(channel)
        await channel.trim(before=third, force=True)
        with pytest.raises(wp.OutOfRange, match="continue at seq") as raised:
            await payloads(channel.consume(first))
        assert "subscription" not in str(raised.value)
        with pytest.raises(wp.OutOfRange, match="reset the subscription 's'") as raised:
            async with channel.subscribe("s") as subscription:
                await anext(subscription)
        assert raised.value.earliest == wp.Position.from_string(third).seq


@on_virtual_time
async def test_a_forged_text_harms_no_other_reader():
    async with a_channel() as (_, channel), channel.consume() as other:
        _, second, _ = await texts_of_sent(channel)
        await anext(other)
        numbers = numbers_in(second)
        for at, number in product(range(len(numbers)), (0, 1, 2**31, 2**32, 2**63 - 3)):
            text = text_of([*numbers[:at], number, *numbers[at + 1 :]])
            for start, end in ((text, "tail"), (second, text)):
                with suppress(wp.InvalidRequest, wp.OutOfRange):
                    async with channel.consume(start, end=end) as reader:
                        assert getattr(await anext(reader, None), "key", b"c") == b"c"
        await texts_of_sent(channel, 1)
        assert [(await anext(other)).payload for _ in range(3)] == [b"1", b"2", b"0"]
