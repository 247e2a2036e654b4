"""Creating and deleting many partitions does not hold up a small topic."""

import asyncio
from collections import Counter

import pytest
from tests.unit.kafka.distant_kit import a_distant_service, timed

from woodpecker.kafka.wire.topics_api import DeleteTopicsRequest
from woodpecker.streaming.coordinator import catalog, partitions
from woodpecker.testing.virtual import on_virtual_time

# Another change's write of the catalog may be under way, and either may save a page first.
SHARED_TRIPS = 5


@pytest.mark.deep
@on_virtual_time
async def test_a_small_topic_does_not_wait_behind_large_ones(monkeypatch):
    # With the real limits, this would take thousands of partitions.
    monkeypatch.setattr(partitions, "CHANGED_AT_ONCE", 32)
    monkeypatch.setattr(catalog, "WRITES_AT_ONCE", 48)
    async with a_distant_service() as service:
        client, names = service.connect(), [f"large-{number}" for number in range(10)]
        await client.create("first")
        _, alone = await timed(client.create("alone", partitions=3))

        async def delete(name):
            request = DeleteTopicsRequest(topic_names=[name], timeout_ms=60_000)
            return (await service.connect().ask(request)).responses[0]

        async def create(name):
            return await service.connect().create(name, partitions=33)

        for change in (create, delete):
            large = asyncio.gather(*map(change, names))
            await asyncio.sleep(1)
            made, trips = await timed(client.create(change.__name__, partitions=3))
            assert not made.error_code
            assert trips <= alone + 2 * SHARED_TRIPS
            assert not large.done()
            assert not any(one.error_code for one in await large)


@on_virtual_time
async def test_only_a_few_partitions_begin_in_one_iteration_of_the_event_loop(monkeypatch):
    async with a_distant_service() as service:
        begun, load, loop = Counter(), service.catalog.load, asyncio.get_running_loop()
        iteration = [0]

        def end_iteration(number):
            iteration[0] = number + 1

        async def counted(name):
            begun[iteration[0]] += 1
            loop.call_soon(end_iteration, iteration[0])
            return await load(name)

        monkeypatch.setattr(service.catalog, "load", counted)
        assert not (await service.connect().create("t", partitions=70)).error_code
        assert begun.total() >= 70
        assert max(begun.values()) <= partitions.WITHOUT_TURNS + partitions.FEW_PARTITIONS
