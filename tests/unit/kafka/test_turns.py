"""Connections take turns of bounded length, so that a flood delays nobody else for long."""

import asyncio
import math

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_fetch_memory import fetch_of

from woodpecker.base.runtime.scheduler import ITERATION_US, Kind
from woodpecker.kafka.api.fetch import READ_US, STEP_BATCHES
from woodpecker.kafka.connection import connection
from woodpecker.kafka.connection.produce_calls import OVERHEAD_BYTES
from woodpecker.kafka.connection.request_costs import BATCH_US, PRODUCED_SHIFT
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.testing.virtual import on_virtual_time

FLOOD = 900
A_TURN = connection.TURN_US // (BATCH_US + (OVERHEAD_BYTES >> PRODUCED_SHIFT)) + 1


async def producers(service, count, settings=None):
    clients = [service.connect() for _ in range(count)]
    await clients[0].create("t", settings)
    for client in clients:
        await client.produce("t", batch(b"first"))
    return clients


def flood(client, count=FLOOD):
    client.send_bytes(client.frame(produce_request("t", batch(b"flood"))) * count)


async def offsets(client, count):
    answers = [await client.answer(ProduceRequest) for _ in range(count)]
    return [one.responses[0].partition_responses[0].base_offset for one in answers]


@pytest.mark.parametrize("settings", [{}, {"cleanup.policy": "compact"}])
@on_virtual_time
async def test_a_lone_request_overtakes_the_backlog_of_a_flood(settings):
    async with a_service() as service:
        flooder, bystander = await producers(service, 2, settings)
        flood(flooder)
        assert (await bystander.produce("t", batch(b"lone"))).base_offset <= 2 + A_TURN
        found = await offsets(flooder, FLOOD)
        assert found == sorted(set(found))


@on_virtual_time
async def test_a_connection_is_not_read_until_its_backlog_is_cleared():
    async with a_service() as service:
        (client,) = await producers(service, 1)
        flood(client, A_TURN // 2)
        assert client.is_read
        flood(client)
        assert not client.is_read
        await offsets(client, A_TURN // 2 + FLOOD)
        assert client.is_read


@on_virtual_time
async def test_a_connection_that_waits_for_a_quota_is_not_read_beyond_a_short_backlog():
    async with a_service() as service:
        (client,) = await producers(service, 1)
        await service.set_quota("t", bytes_s=100)
        flood(client, connection.HELD_MAX_COUNT + 100)
        await asyncio.sleep(1)
        assert not client.is_read


@on_virtual_time
async def test_floods_share_the_server_equally_and_in_bounded_steps(monkeypatch):
    monkeypatch.setattr("woodpecker.base.runtime.scheduler.BURST_US", 0)
    async with a_service() as service:
        clients = await producers(service, 10)
        partition = await service.context.partitions.open("t", 0)
        fold = partition._leader.sequencer.fold
        for client in clients:
            flood(client)
        await asyncio.sleep(0)
        for _ in range(10):
            before = fold.next_seq
            await asyncio.sleep(0)
            assert fold.next_seq - before <= math.ceil(ITERATION_US / connection.TURN_US) * A_TURN
        ends = [(await offsets(client, FLOOD))[-1] for client in clients]
        assert max(ends) - min(ends) <= len(clients) * A_TURN


@on_virtual_time
async def test_a_fetch_of_many_small_batches_pays_for_them():
    async with a_service() as service:
        (client,) = await producers(service, 1)
        for _ in range(2):
            flood(client)
            await offsets(client, FLOOD)
        queue = service.context.scheduler.queues[Kind.FOLLOW]
        await client.ask(fetch_of(count=1))
        assert queue.work_us >= STEP_BATCHES * READ_US
