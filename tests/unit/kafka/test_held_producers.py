"""`status` and the console name a producer that its own settings hold back, and no other."""

import asyncio
import random
from itertools import count, cycle

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_back_pressure import next_result, stall_the_bucket
from tests.unit.server.test_console import _node, _state

from woodpecker.kafka.connection import producer_watch
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.held_producers import (
    FEW_REQUESTS,
    MANY_PARTITIONS,
    SAMPLES,
    SMALL_BATCHES,
    Batch,
    HeldProducer,
    Sample,
    held_producer,
)
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import on_virtual_time

FULL = batch(*[bytes(1_000)] * 16)


def samples(requests, size_bytes, records, *, partitions=1, batches_each=1):
    index = cycle(range(partitions))
    return [
        Sample(
            requests,
            [Batch("t", next(index), size_bytes, records) for _ in range(requests * batches_each)],
        )
        for _ in range(SAMPLES)
    ]


def varying(requests):
    records = random.Random(1).choices(range(4, 17), k=SAMPLES)
    return [samples(requests, 1_010 * one, one)[0] for one in records]


CASES = {
    "Java's defaults under a backlog": (samples(5, 16_200, 16), SMALL_BATCHES),
    "the same on many partitions": (samples(5, 16_200, 16, partitions=12, batches_each=3), SMALL_BATCHES),
    "the same between two requests": (samples(5, 16_200, 16)[3:] + [Sample()] * 3, SMALL_BATCHES),
    "messages larger than a batch": (samples(5, 20_000, 1), SMALL_BATCHES),
    "aiokafka's defaults under a backlog": (samples(1, 16_200, 16), SMALL_BATCHES),
    "one large request at a time": (samples(1, 999_500, 990), FEW_REQUESTS),
    "librdkafka with idempotence": (samples(5, 4_000, 4, partitions=24), MANY_PARTITIONS),
    "the same with few partitions": (samples(5, 4_000, 4, partitions=6), None),
    "requests that take all partitions": (samples(5, 4_000, 4, partitions=24, batches_each=3), None),
    "the recommended settings": (samples(5, 999_500, 990), None),
    "no limit on requests": (samples(6, 16_200, 16), None),
    "an application that waits for each message": (samples(1, 16_200, 1), None),
    "steady traffic": (varying(5), None),
    "steady traffic on a store without jitter": (samples(1, 24_000, 24), None),
    "bursts": (samples(5, 16_200, 16)[6:] + [Sample()] * 6, None),
    "a short backlog": (samples(5, 16_200, 16)[1:], None),
    "idle": ([Sample()] * SAMPLES, None),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_the_rule(case):
    seen, cause = CASES[case]
    held = held_producer("c", "h", seen)
    assert (held and held.cause) == cause


def test_notices_are_few_and_escaped_and_name_a_producer_once():
    def held(client, cause=FEW_REQUESTS):
        return HeldProducer(
            client=client, host="h", topic="t", cause=cause, requests=1, batch_bytes=1
        )

    nodes = [
        _node("a", held_producers=[held("\x1b[2J", MANY_PARTITIONS), held("a", "a newer cause")]),
        _node("b", held_producers=[held("\x1b[2J"), *map(held, "bcdefg")]),
    ]
    texts = [need.text for need in needs_of(_state(*nodes), [])]
    assert [text.split()[2] for text in texts] == ["'\\x1b[2J'", "'b'", "'c'", "'d'", "'e'"]
    assert "enable.idempotence" in texts[0]
    assert "max.in.flight.requests.per.connection" in texts[1]


@pytest.fixture
def distant(monkeypatch):
    create = MemoryObjectStore.create

    async def delayed(self, key, data, **_hints):
        await asyncio.sleep(0.3)
        return await create(self, key, data)

    monkeypatch.setattr(MemoryObjectStore, "create", delayed)


async def flood(client):
    """Keep five requests in flight, as Java's producer does."""
    for number in count():
        if number >= 5:
            await next_result(client)
            await asyncio.sleep(0.001)
        client.send(produce_request("t", FULL))


async def notices(service):
    state = await ask_coordinator(service.native._env, DescribeCluster(), "look")
    return [need.text for need in needs_of(state, [])]


@on_virtual_time
async def test_a_producer_is_named_for_as_long_as_it_is_held_back(distant):
    async with a_service() as service:
        client = service.connect("billing")
        await client.create("t")
        flooding = asyncio.ensure_future(flood(client))
        await asyncio.sleep(SAMPLES + 4)
        (text,) = await notices(service)
        assert text == (
            "Kafka producer 'billing' at 127.0.0.1 is held back by its own settings on topic 't': "
            "its batches are full at 16 kB, with 5 requests in flight. "
            "Raise batch.size to 1000000 (max_batch_size in aiokafka)."
        )
        flooding.cancel()
        await asyncio.sleep(SAMPLES / 2 + 1)
        assert not await notices(service)


@pytest.mark.parametrize("limit", ["quota", "store"])
@on_virtual_time
async def test_a_producer_that_the_server_holds_back_is_not_named(distant, limit, monkeypatch):
    async with a_service() as service:
        client, watch = service.connect(), producer_watch.ProducerWatch()
        await client.create("t")
        await client.produce("t", FULL)
        if limit == "quota":
            await service.set_quota("t", bytes_s=100_000)
        else:
            stall_the_bucket(monkeypatch, 2 * SAMPLES)
        flooding = asyncio.ensure_future(flood(client))
        for _ in range(2 * SAMPLES):
            await asyncio.sleep(0.9)
            assert not watch.look(service.server._connections)
        assert not flooding.done()
        flooding.cancel()


@on_virtual_time
async def test_busy_connections_take_turns_in_being_watched(distant, monkeypatch):
    async def wait_for_each(client):
        while True:
            await client.produce("t", batch(b"small"))

    monkeypatch.setattr(producer_watch, "WATCHED_MAX_COUNT", 1)
    async with a_service() as service:
        healthy, held = service.connect(), service.connect("held")
        await held.create("t")
        tasks = [*map(asyncio.ensure_future, (wait_for_each(healthy), flood(held)))]
        await asyncio.sleep(2 * SAMPLES + 5)
        assert ["'held'" in text for text in await notices(service)] == [True]
        for task in tasks:
            task.cancel()
