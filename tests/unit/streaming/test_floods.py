"""A consumer that lags gains on a flood, and one that is slow by itself does not hold it up."""

import asyncio
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_crowds import held
from tests.unit.kafka.test_fetch import fetch

from woodpecker.base.runtime.scheduler import LEAD, WRITTEN_BYTES_PER_US, Kind
from woodpecker.testing.virtual import on_virtual_time

OLD, NEW = bytes(250_000), bytes(900_000)
# In messages. A consumer is known to lag once it has used up its credit.
BACKLOG, BEGUN, FLOOD = 96, 6, 16


@pytest.fixture(autouse=True)
def _no_bursts(monkeypatch):
    """A server under a flood has long used up its allowance for bursts."""
    monkeypatch.setattr("woodpecker.base.runtime.scheduler.BURST_US", 0)


async def native_flood(service, stack):
    channel = await service.native.open_channel("flood")
    producers = [await stack.enter_async_context(channel.producer()) for _ in range(FLOOD)]
    for producer in producers:
        await producer.send(b"attached")
    return lambda: asyncio.gather(*(producer.send(NEW) for producer in producers))


async def kafka_flood(service, _):
    client = service.connect()
    await client.produce("flood", batch(b"opened"))

    async def send():
        for _ in range(FLOOD):
            client.send(request := produce_request("flood", batch(NEW)))
        for _ in range(FLOOD):
            await client.answer(type(request))

    return send


async def native_consumer(service, **options):
    channel = await service.native.open_channel("t")
    async with aclosing(aiter(channel.consume(credit_bytes=len(OLD) * 4, **options))) as messages:
        async for _ in messages:
            yield


async def kafka_consumer(service):
    client = service.connect()
    for offset in range(BACKLOG):
        (found,) = await fetch(client, [offset], partition_max_bytes=1)
        assert len(found.records[0]) > len(OLD)
        yield


@asynccontextmanager
async def a_backlog_and_a_flood(flood, consumer, *, is_cached=True):
    """Yield a consumer that has begun, and a function that returns the part of the flood that is in."""
    async with a_service() as service, AsyncExitStack() as stack:
        client = service.connect()
        for topic in ("t", "flood"):
            await client.create(topic)
        for _ in range(BACKLOG):
            await client.produce("t", batch(OLD))
        if not is_cached:
            for owner in service.node.owners.values():
                owner.serving.tail.evict(1 << 30)
        send, producers = await flood(service, stack), service.node.scheduler.queues[Kind.PRODUCE]
        reading = await stack.enter_async_context(aclosing(consumer(service)))
        for _ in range(BEGUN):
            await anext(reading)
        before_us = producers.work_us
        with held(service, Kind.PRODUCE):
            sending = asyncio.ensure_future(send())
            await asyncio.sleep(0.5)
        yield reading, lambda: (producers.work_us - before_us) * WRITTEN_BYTES_PER_US / len(NEW)
        await sending


@pytest.mark.parametrize("is_cached", [True, False])
@pytest.mark.parametrize("consumer", [native_consumer, kafka_consumer])
@pytest.mark.parametrize("flood", [native_flood, kafka_flood])
@on_virtual_time
async def test_a_consumer_that_lags_gains_on_a_flood_but_does_not_stop_it(
    flood, consumer, is_cached
):
    async with a_backlog_and_a_flood(flood, consumer, is_cached=is_cached) as (reading, written):
        for _ in range(BACKLOG - BEGUN):
            await anext(reading)
        fair = (BACKLOG - BEGUN) * len(OLD) / LEAD / len(NEW)
        assert written() == pytest.approx(fair, rel=0.25)


@pytest.mark.parametrize("consumer", [native_consumer, kafka_consumer])
@pytest.mark.parametrize("flood", [native_flood, kafka_flood])
@on_virtual_time
async def test_a_flood_does_not_wait_for_a_consumer_that_has_stopped(flood, consumer):
    async with a_backlog_and_a_flood(flood, consumer) as (reading, written):
        for _ in range(10):
            await anext(reading)
        # Virtual time passes only when nothing else can happen.
        await asyncio.sleep(1e-6)
        assert written() >= FLOOD


@on_virtual_time
async def test_a_flood_does_not_give_way_to_a_read_with_an_end():
    def bounded(service):
        return native_consumer(service, end="tail")

    async with a_backlog_and_a_flood(kafka_flood, bounded) as (reading, written):
        for _ in range(BACKLOG // 2):
            await anext(reading)
        assert written() >= FLOOD
