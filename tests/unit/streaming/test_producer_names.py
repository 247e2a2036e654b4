"""A producer's name fences within its channel, whichever channels share a log."""

import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest
from tests.unit.streaming.client.test_shared import a_town
from tests.unit.streaming.client.test_storms import CLIENT, NAMES
from tests.unit.streaming.test_colon_names import read, service

from woodpecker.errors import Fenced
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.write.session import ProducerSession
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.node.write.produce_stream import PRODUCER_MAX_CHARS
from woodpecker.streaming.requests import DescribeTransaction
from woodpecker.testing.virtual import on_virtual_time


async def neighbours(client):
    one, other = await client.create_channel("one"), await client.create_channel("other")
    assert one.pchannel == other.pchannel
    return one, other


async def open_producer(channel, *, is_old=False):
    """Open the producer "billing". An old client does not say for which channel."""
    if not is_old:
        return await channel.producer("billing").open()
    attach = ProducerSession.attach
    with patch.object(ProducerSession, "attach", lambda self: replace(attach(self), vcid=0)):
        return await channel.producer("billing").open()


@pytest.mark.parametrize("is_old", [False, True])
@on_virtual_time
async def test_a_name_does_not_fence_the_producer_of_another_channel(is_old):
    async with service("o*") as (ann, _, _):
        one, other = await neighbours(ann)
        first = await open_producer(one, is_old=is_old)
        async with first.transaction() as transaction:
            await transaction.send(b"a")
            await first.flush()
            await (await open_producer(other)).send(b"b")
        assert (await read(one), await read(other)) == ([b"a"], [b"b"])


@pytest.mark.parametrize("is_first_old", [False, True])
@pytest.mark.parametrize("is_second_old", [False, True])
@on_virtual_time
async def test_old_and_new_clients_fence_each_other_in_one_channel(is_first_old, is_second_old):
    async with service("o*") as (ann, _, _):
        channel = await ann.create_channel("one")
        first = await open_producer(channel, is_old=is_first_old)
        transaction = await first.transaction().__aenter__()
        await transaction.send(b"aborted")
        await first.send(b"a")
        second = await open_producer(channel, is_old=is_second_old)
        request = DescribeTransaction(
            pchannel=channel.pchannel,
            producer=first.session.producer,
            epoch=first.session.epoch,
            txn_number=0,
        )
        assert (await ask_owner(ann.environment, channel.pchannel, request, "")).state == "aborted"
        with pytest.raises(Fenced, match="billing'"):
            await first.send(b"late")
        with pytest.raises(Fenced):
            await transaction.__aexit__(None, None, None)
        await second.send(b"b")
        assert await read(channel) == [b"a", b"b"]


@on_virtual_time
async def test_a_name_fences_across_added_partitions():
    async with service("o*") as (ann, _, _):
        before = await ann.create_channel("one")
        earlier = await open_producer(before)
        after = await ann.alter_channel("one", partitions=2)
        key = b"a"  # of partition 0
        for handle in (after, before):
            later = await open_producer(handle)
            with pytest.raises(Fenced):
                await earlier.send(b"late", key=key)
            await later.send(b"kept", key=key)
            earlier = later
        assert await read(after.partition(0)) == [b"kept"] * 2


@on_virtual_time
async def test_the_longest_name_resumes_and_writes_a_repeated_batch_once():
    async with a_town() as (town, client):
        channel = await client.create_channel("one")
        async with channel.producer("n" * 200) as producer:
            for name in NAMES:
                town.network.hold(name, CLIENT)
            sent = producer.submit(b"a")
            await asyncio.sleep(1)
            assert not sent.done()
            for name in NAMES:
                town.network.snap(CLIENT, name)
                town.network.release(name, CLIENT)
            await sent
        assert await read(channel) == [b"a"]


@on_virtual_time
async def test_a_transaction_is_found_by_the_name_that_the_user_gave():
    async with service("o*") as (ann, _, _):
        one, other = await neighbours(ann)
        epochs = []
        for channel, is_old in ((one, True), (one, False), (other, False), (one, True)):
            producer = await open_producer(channel, is_old=is_old)
            async with producer.transaction() as transaction:
                await transaction.send(b"a")
            epochs.append(producer.session.epoch)
        for epoch in epochs:
            request = DescribeTransaction(
                pchannel=one.pchannel, producer="billing", epoch=epoch, txn_number=0
            )
            assert (await ask_owner(ann._env, one.pchannel, request, "ask")).state == "committed"


def key_of(number, count=4):
    return next(key for key in map(b"%d".__mod__, range(99)) if partition_of(key, count) == number)


@pytest.mark.deep
@pytest.mark.parametrize("number", [0, 1])
@pytest.mark.parametrize("is_whole_first", [False, True])
@pytest.mark.parametrize("is_first_old", [False, True])
@on_virtual_time
async def test_a_name_has_one_writer_in_a_partition_whichever_handle_opened_it(
    number, is_whole_first, is_first_old
):
    async with service("o*") as (ann, _, _):
        whole = await ann.create_channel("one", partitions=4)
        part, key = whole.partition(number), key_of(number)
        first, second = (whole, part) if is_whole_first else (part, whole)
        earlier = await open_producer(first, is_old=is_first_old)
        for handle in (second, first, second):
            await earlier.send(b"kept", key=key)
            later = await open_producer(handle)
            with pytest.raises(Fenced):
                await earlier.send(b"late", key=key)
            earlier = later
        assert await read(part) == [b"kept"] * 3


@on_virtual_time
async def test_taking_over_one_partition_leaves_the_others_to_their_writer():
    async with service("o*") as (ann, _, _):
        channel = await ann.create_channel("one", partitions=4)
        whole = await open_producer(channel)
        parts = {number: await open_producer(channel.partition(number)) for number in (0, 1)}
        for number in range(4):
            await parts.get(number, whole).send(b"kept", key=key_of(number))
        assert await read(channel) == [b"kept"] * 4


@on_virtual_time
async def test_a_producer_of_the_whole_channel_aborts_the_transaction_of_a_partition():
    async with service("o*") as (ann, _, _):
        channel = await ann.create_channel("one", partitions=4)
        earlier = await open_producer(channel.partition(1))
        transaction = await earlier.transaction().__aenter__()
        await transaction.send(b"aborted")
        await open_producer(channel)
        with pytest.raises(Fenced):
            await transaction.__aexit__(None, None, None)
        assert await read(channel) == []


@on_virtual_time
async def test_a_partition_that_was_opened_before_the_channel_grew_fences_too():
    async with service("o*") as (ann, _, _):
        part = (await ann.create_channel("one")).partition(0)
        earlier = await open_producer(await ann.alter_channel("one", partitions=4))
        await open_producer(part)
        with pytest.raises(Fenced):
            await earlier.send(b"late", key=key_of(0))


@on_virtual_time
async def test_a_numbered_name_is_another_name_in_a_channel_with_one_partition():
    async with service("o*") as (ann, _, _):
        channel = await ann.create_channel("one")
        numbered = await channel.producer("billing:0").open()
        await open_producer(channel)
        await open_producer(channel.partition(0))
        await numbered.send(b"kept")
        assert await read(channel) == [b"kept"]


@on_virtual_time
async def test_the_longest_name_opens_one_partition():
    async with a_town() as (_, client):
        part = (await client.create_channel("one", partitions=2)).partition(1)
        async with part.producer("n" * PRODUCER_MAX_CHARS) as producer:
            await producer.send(b"a")
        assert await read(part) == [b"a"]


@on_virtual_time
async def test_a_takeover_of_a_partition_outlasts_its_leader():
    async with a_town() as (town, client):
        channel = await client.create_channel("one", partitions=4)
        earlier = await open_producer(channel)
        later = await open_producer(channel.partition(1))
        for name in NAMES:
            await town.stop(name)
            await town.start(name)
        with pytest.raises(Fenced):
            await earlier.send(b"late", key=key_of(1))
        await later.send(b"kept")
        assert await read(channel) == [b"kept"]
