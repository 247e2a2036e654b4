"""Consumers on slow links hold the memory for responses, but delay only their like."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import request

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming import standalone
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

# The part for responses holds five of these.
BUDGET, VALUE = 4 << 20, bytes(100_000)
SLOW_S = 8


async def read_slowly(service):
    """Fetch the same batch again and again, over a link on which it takes ``SLOW_S``."""
    client = service.connect()
    write, connection = client.writelines, client._connection

    def writelines(parts):
        client.unsent_bytes = sum(map(len, parts))
        if client.unsent_bytes > len(VALUE):
            connection.pause_writing()
        write(parts)

    client.writelines = writelines
    while True:
        await client.ask(request([0], wait_ms=500))
        if client.unsent_bytes > len(VALUE):
            for _ in range(SLOW_S):
                await asyncio.sleep(1)
                client.unsent_bytes -= 1
            service.slow_reads += 1
            connection.resume_writing()


@asynccontextmanager
async def a_slow_crowd(monkeypatch):
    settings = replace(standalone.SETTINGS, budget_bytes=BUDGET)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with a_service() as service:
        client, service.slow_reads, service.followed = service.connect(), 0, ("t", 1)
        await client.create("t", partitions=2)
        await client.produce("t", batch(VALUE))
        crowd = [asyncio.create_task(read_slowly(service)) for _ in range(12)]
        try:
            yield service, client
            assert not any(task.done() for task in crowd)
            assert service.slow_reads >= 5
        finally:
            await cancel_and_wait(*crowd)
    assert service.node.memory.is_unreserved


@asynccontextmanager
async def kafka_follower(service):
    client, offset = service.connect(), 0

    async def take():
        nonlocal offset
        while True:
            answer = await client.ask(request({1: offset}, wait_ms=500))
            if answer.responses[0].partitions[0].records:
                offset += 1
                return

    yield take


@asynccontextmanager
async def native_follower(service):
    channel = (await service.native.open_channel("t")).partition(1)
    async with channel.consume("earliest") as consumer:
        yield lambda: anext(consumer)


@asynccontextmanager
async def worker(service):
    channel = await service.native.create_channel("jobs")
    service.followed = "jobs", 0
    async with channel.subscribe("work", shared=True) as jobs:

        async def take():
            await jobs.ack(await anext(jobs))

        yield take


@pytest.mark.parametrize("follower", [kafka_follower, native_follower, worker])
@on_virtual_time
async def test_a_follower_does_not_wait_for_slow_consumers(monkeypatch, follower):
    async with a_slow_crowd(monkeypatch) as (service, client), follower(service) as take:
        await asyncio.sleep(11)
        topic, index = service.followed
        for _ in range(10):
            await client.produce(topic, batch(VALUE[:20_000]), index)
            async with asyncio.timeout(0.4):
                await take()
            assert service.node.memory.responses.waiting
            await asyncio.sleep(1)


@pytest.mark.parametrize("follower", [kafka_follower, native_follower])
@on_virtual_time
async def test_nor_does_a_new_client_such_as_a_request_to_the_console(monkeypatch, follower):
    async with a_slow_crowd(monkeypatch) as (service, client):
        await client.produce("t", batch(VALUE[:20_000]), 1)
        await asyncio.sleep(3 * SLOW_S + 2)
        async with asyncio.timeout(0.4), follower(service) as take:
            await take()
        assert service.node.memory.responses.waiting
