"""Consumers of a channel with many partitions do little work for the idle ones."""

import asyncio

from tests.unit.kafka.service_kit import a_service
from tests.unit.streaming.client.test_shared import a_channel

from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.replicas.ordered_reader import OrderedReader
from woodpecker.testing.virtual import on_virtual_time

PARTITIONS = 64


@on_virtual_time
async def test_a_message_concerns_only_the_consumer_of_its_partition(monkeypatch):
    touched = set()

    def noting(self, name):
        touched.add(id(self))
        return object.__getattribute__(self, name)

    async with a_service() as service:
        channel = await service.native.create_channel("t", partitions=PARTITIONS)
        async with channel.producer() as producer, channel.consume() as messages:
            await producer.send(b"first", key="k")
            await anext(messages)
            await asyncio.sleep(0.1)
            monkeypatch.setattr(Consumer, "__getattribute__", noting)
            for _ in range(3):
                await producer.send(b"more", key="k")
                await anext(messages)
            assert len(touched) == 1


@on_virtual_time
async def test_a_replica_that_catches_up_looks_at_each_partition_a_few_times(monkeypatch):
    looks, has_reached = [], OrderedReader.has_reached
    monkeypatch.setattr(OrderedReader, "has_reached", lambda *a: looks.append(a) or has_reached(*a))
    applied = []

    async def apply(messages):
        applied.extend(messages)
        await asyncio.sleep(0.001)

    async with a_channel(640, partitions=64) as (_, channel), channel.replica(apply):
        assert len(applied) == 640
    assert len(looks) <= 5 * 64
