"""Consumers of a channel with many partitions do little work for the idle ones."""

from __future__ import annotations

import asyncio

from tests.unit.kafka.service_kit import a_service

from woodpecker.streaming.client.read.consumer import Consumer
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
