"""Channels with partitions, by our own client: keys stay together, each partition keeps its order."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager

import pytest

import woodpecker as wp
from woodpecker.streaming import Where
from woodpecker.streaming.standalone import Standalone


@asynccontextmanager
async def served(directory):
    async with (
        asyncio.timeout(60),
        wp.connect(directory) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        yield client


async def test_messages_of_a_key_keep_their_order(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders", partitions=5)
        assert channel.partitions == 5
        async with channel.producer("billing") as producer:
            sent = [
                producer.submit(b"%d" % number, key=b"k%d" % (number % 20), type=str(number % 2))
                for number in range(400)
            ]
            await asyncio.gather(*sent)
            await producer.send(b"no key")
        seen = defaultdict(list)
        places = defaultdict(set)
        async for message in channel.consume(end="tail"):
            seen[message.key].append(message.payload)
            places[message.key].add(message.partition)
        assert seen.pop(None) == [b"no key"]
        assert all(len(found) == 1 for found in places.values())
        assert len(set.union(*places.values())) == 5
        for number, (key, found) in enumerate(
            sorted(seen.items(), key=lambda one: int(one[0][1:]))
        ):
            assert (key, found) == (b"k%d" % number, [b"%d" % n for n in range(number, 400, 20)])
        odd = [m.payload async for m in channel.consume(end="tail", where=Where(type="1"))]
        assert sorted(map(int, odd)) == list(range(1, 400, 2))
        one = await client.open_channel("orders:3")
        alone = [m.payload async for m in one.consume(end="tail")]
        batches = [batch async for batch in channel.partition(3).consume_batches(end="tail")]
        assert alone == [m.payload for batch in batches for m in batch]
        first = await client.open_channel("orders:0")
        assert first.partitions == 1
        assert first.vcid == channel.vcid


async def test_a_subscription_goes_on_in_all_partitions(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders", partitions=3)
        async with channel.producer() as producer:
            for number in range(60):
                await producer.send(b"%d" % number, key=b"%d" % number)
        seen = set()
        async with channel.subscribe("mailer") as subscription:
            for _ in range(25):
                message = await anext(subscription)
                seen.add(message.payload)
                await subscription.ack(message)
        assert (await channel.lag("mailer")).messages == 35
        assert {state.partition for state in await channel.subscriptions()} == {0, 1, 2}
    async with served(tmp_path) as client:
        channel = await client.open_channel("orders")
        async with channel.subscribe("mailer") as subscription:
            for _ in range(35):
                message = await anext(subscription)
                assert message.payload not in seen
                seen.add(message.payload)
                await subscription.ack(message)
        assert len(seen) == 60
        await channel.reset_subscription("mailer", "earliest")
        assert (await channel.lag("mailer")).messages == 60
        await channel.delete_subscription("mailer")
        assert await channel.subscriptions() == []


async def test_what_is_of_one_partition_has_to_name_it(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders", partitions=2)
        async with channel.producer() as producer:
            place = await producer.send(b"a", key=b"x")
            wrong = [
                producer.transaction,
                lambda: channel.consume(place),
                lambda: channel.consume(ticks=True),
                lambda: channel.subscribe("s", start=5),
            ]
            for call in wrong:
                with pytest.raises(wp.InvalidRequest, match="'orders:0' to 'orders:1'"):
                    call()
            with pytest.raises(wp.InvalidRequest, match="batch"):
                await producer.send_many([b"a", b"b"])
        async with channel.partition(1).producer() as producer, producer.transaction() as txn:
            await txn.send(b"b")
        with pytest.raises(wp.InvalidRequest, match="partitions 0 to 1"):
            channel.partition(2)


async def test_a_channel_grows_and_loses_nothing(tmp_path):
    async with served(tmp_path) as client:
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            for number in range(20):
                await producer.send(b"%d" % number, key=b"%d" % number)
        grown = await client.alter_channel("orders", partitions=4)
        assert grown.partitions == 4
        async with grown.producer() as producer:
            for number in range(20, 40):
                await producer.send(b"%d" % number, key=b"%d" % number)
        found = [m.payload async for m in grown.consume(end="tail")]
        assert sorted(map(int, found)) == list(range(40))
        with pytest.raises(wp.InvalidRequest, match="only be increased"):
            await client.alter_channel("orders", partitions=3)
        places = await client.broadcast(["orders"], b"to all", key="b")
        assert sorted(places) == ["orders", "orders:1", "orders:2", "orders:3"]
        found = [m.payload async for m in grown.consume(end="tail")]
        assert found.count(b"to all") == 4
        await client.delete_channel("orders")
        assert await client.list_channels() == []
