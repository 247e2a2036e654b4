"""All connections share one budget of memory, and none of them can starve another."""

import asyncio
from itertools import repeat

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_back_pressure import a_producer, next_result, stall_the_bucket

from woodpecker.kafka.connection import request_shares
from woodpecker.kafka.connection.request_shares import NOTHING, OWN_BYTES
from woodpecker.testing.virtual import on_virtual_time

PART, SIZE, CROWD = 4 << 20, 100_000, 10
# What the crowd may hold beside the budget.
BESIDE = CROWD * (OWN_BYTES + 2 * SIZE)


@pytest.fixture(autouse=True)
def small_budget(monkeypatch):
    monkeypatch.setattr(request_shares, "WAITING_BYTES", PART)
    monkeypatch.setattr(request_shares, "WRITING_BYTES", PART)


async def fill(clients, topic):
    """Send until the server reads from none of them, and return how many requests each has sent."""
    counts = dict.fromkeys(clients, 0)
    request = produce_request(topic, batch(bytes(SIZE)))
    while reading := [one for one in clients if one.is_read]:
        for client in reading:
            client.send(request)
            counts[client] += 1
        for _ in range(8):
            await asyncio.sleep(0)
    return list(counts.values())


async def throttled_crowd(service):
    crowd = [service.connect() for _ in range(CROWD)]
    await crowd[0].create("limited")
    await service.set_quota("limited", bytes_s=100)
    await crowd[0].produce("limited", batch(bytes(SIZE)))
    return crowd


@on_virtual_time
async def test_a_throttled_backlog_stays_with_its_producers_and_takes_nothing_from_others(
    monkeypatch,
):
    async with a_service() as service:
        other, crowd = await a_producer(service), await throttled_crowd(service)
        first = await fill(crowd[:1], "limited")
        assert PART / 2 < SIZE * sum(first + await fill(crowd[1:], "limited")) < PART + BESIDE
        stall_the_bucket(monkeypatch, 1)
        (count,) = await fill([other], "t")
        assert SIZE * count > 0.45 * PART
        assert not any([(await next_result(other)).error_code for _ in range(count)])


@on_virtual_time
async def test_producers_on_a_slow_store_get_equal_shares_and_all_continue(monkeypatch):
    async with a_service() as service:
        crowd = [await a_producer(service), *(service.connect() for _ in range(CROWD - 1))]
        for client in crowd:
            await client.produce("t", batch(b"first"))
        stall_the_bucket(monkeypatch, 1)
        counts = await fill(crowd, "t")
        assert PART / 2 < SIZE * sum(counts) < PART + BESIDE
        assert max(counts) - min(counts) <= 1
        for client, count in zip(crowd, counts, strict=True):
            assert not any([(await next_result(client)).error_code for _ in range(count)])
            assert client.is_read
        assert service.server._shared.budget.total == NOTHING


@on_virtual_time
async def test_a_request_that_is_larger_than_the_budget_proceeds(monkeypatch):
    monkeypatch.setattr(request_shares, "WRITING_BYTES", SIZE)
    monkeypatch.setattr(request_shares, "WAITING_BYTES", SIZE)
    async with a_service() as service:
        client = await a_producer(service)
        await fill(await throttled_crowd(service), "limited")
        for frame in repeat(client.frame(produce_request("t", batch(bytes(9 * SIZE)))), 3):
            for begin in range(0, len(frame), SIZE):
                assert client.is_read
                client.send_bytes(frame[begin : begin + SIZE])
            assert not (await next_result(client)).error_code


@pytest.mark.parametrize("is_by_server", [False, True])
@on_virtual_time
async def test_a_connection_that_ends_returns_its_share(is_by_server):
    async with a_service() as service:
        crowd = await throttled_crowd(service)
        await fill(crowd, "limited")
        for client in crowd:
            (client._connection if is_by_server else client).close()
        await asyncio.sleep(1)
        assert service.server._shared.budget.total == NOTHING
