"""A message knows the number of its partition, whichever handle it was read through."""

import copy
import pickle

import pytest
from tests.unit.streaming.test_colon_names import service

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time


async def consumed(handle):
    (message,) = [message async for message in handle.consume(end="tail")]
    return message


async def in_a_batch(handle):
    ((message,),) = [batch async for batch in handle.consume_batches(end="tail")]
    return message


async def subscribed(handle):
    async with handle.subscribe("plain") as subscription:
        message = await anext(subscription)
        await subscription.ack(message)
    return message


async def queued(handle):
    async with handle.subscribe("queue", shared=True) as jobs:
        message = await anext(jobs)
        await jobs.ack(message)
    return message


@pytest.mark.deep
@pytest.mark.parametrize("receive", [consumed, in_a_batch, subscribed, queued])
@pytest.mark.parametrize(
    ("name", "number", "index"), [("c", 0, 0), ("c", 3, 3), ("c:0", 0, 0), ("c:3", 3, 0)]
)
@on_virtual_time
async def test_a_message_and_its_copies_have_the_real_number(receive, name, number, index):
    async with service("c") as (ann, admin, _):
        channel = await admin.create_channel("c", partitions=4)
        async with channel.partition(number).producer() as producer:
            await producer.send(b"job")
        message = await receive(await ann.open_channel(name))
        pickled = pickle.loads(pickle.dumps(message))
        for one in (message, copy.copy(message), pickled, pickle.loads(pickle.dumps(pickled))):
            assert (one.partition_number, one.partition) == (number, index)


def test_the_blocking_api_gives_each_job_a_key_of_its_own():
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        channel, keys = client.create_channel("c", partitions=3), []
        for part in map(channel.partition, range(3)):
            with part.producer() as producer, part.subscribe("queue", shared=True) as jobs:
                producer.send(b"job")
                job = next(jobs)
                keys.append((job.partition_number, job.offset))
        assert keys == [(0, 0), (1, 0), (2, 0)]


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_ack_finds_the_partition_of_a_message_or_says_what_to_give(partitions):
    async with service("c") as (_, admin, _):
        channel = await admin.create_channel("c", partitions=partitions)
        other = await admin.create_channel("other", partitions=4)
        last = channel.partition(partitions - 1)
        for handle in (last, other.partition(3)):
            async with handle.producer() as producer:
                await producer.send(b"job")
        async with channel.subscribe("plain") as subscription:
            message = await anext(subscription)
            for wrong in ([message], None, 0):
                with pytest.raises(wp.InvalidRequest, match="give one message or its position"):
                    await subscription.ack(wrong)
            with pytest.raises(wp.InvalidRequest, match="another partition"):
                await subscription.ack(await consumed(other))
            await subscription.ack(await consumed(last))
        assert (await channel.lag("plain")).messages == 0
