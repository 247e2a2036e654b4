"""A log that cannot take batches for a while slows Kafka producers down, and keeps their order."""

import asyncio
import math

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request, service_on

from woodpecker import connect
from woodpecker.base.runtime import scheduler
from woodpecker.errors import Overloaded
from woodpecker.kafka.connection import connection, request_shares
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.log.segments.object.writer import ObjectSegmentWriter
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.testing.virtual import on_virtual_time

VALUES = [b"%d" % number for number in range(24)]


def stall_the_bucket(monkeypatch, seconds):
    loop, create = asyncio.get_running_loop(), MemoryObjectStore.create
    until = loop.time() + seconds

    async def stalled(self, key, data, **_hints):
        await asyncio.sleep(max(0, until - loop.time()))
        return await create(self, key, data)

    monkeypatch.setattr(MemoryObjectStore, "create", stalled)


def fill_the_disks(monkeypatch, seconds):
    loop = asyncio.get_running_loop()
    until = loop.time() + seconds

    def reserve(*_, **__):
        if loop.time() < until:
            raise Overloaded("the disks are full")

    monkeypatch.setattr(ObjectSegmentWriter, "reserve", reserve)


async def a_producer(service):
    client = service.connect()
    await client.create("t")
    await client.produce("t", batch(b"first"))
    return client


async def next_result(client):
    return (await client.answer(ProduceRequest)).responses[0].partition_responses[0]


@pytest.mark.parametrize("acks", [-1, 0])
@pytest.mark.parametrize(("trouble", "seconds"), [(stall_the_bucket, 9), (fill_the_disks, 3)])
@on_virtual_time
async def test_every_batch_is_written_in_order(monkeypatch, trouble, seconds, acks):
    async with a_service() as service:
        client = await a_producer(service)
        trouble(monkeypatch, seconds)
        for value in VALUES:
            client.send(produce_request("t", batch(value), acks=acks))
            await asyncio.sleep(0.5)
        assert (await service.values("t"))[1:] == VALUES
        assert not client.is_closed
        results = [await next_result(client) for _ in VALUES if acks]
        assert [one.base_offset for one in results] == list(range(1, len(results) + 1))


@on_virtual_time
async def test_a_client_that_gives_up_on_a_stalled_log_leaves_only_its_acks_0_batches(monkeypatch):
    async with a_service() as service:
        client, other = await a_producer(service), service.connect()
        stall_the_bucket(monkeypatch, 9)
        client.send(produce_request("t", batch(b"in flight")))
        await asyncio.sleep(7)
        other.send(produce_request("t", batch(b"will be sent again")))
        other.send(produce_request("t", batch(b"unacknowledged"), acks=0))
        await asyncio.sleep(1)
        other.close()
        await asyncio.sleep(5)
        assert await service.values("t") == [b"first", b"in flight", b"unacknowledged"]


@on_virtual_time
async def test_disks_that_stay_full_are_reported_and_writing_resumes_afterwards(monkeypatch):
    async with a_service() as service:
        client = await a_producer(service)
        fill_the_disks(monkeypatch, 60)
        async with asyncio.timeout(10):
            for _ in range(3):
                result = await client.produce("t", batch(b"refused"))
                assert result.error_code == Error.LEADER_NOT_AVAILABLE
                assert "the disks are full" in result.error_message
        await asyncio.sleep(60)
        assert (await client.produce("t", batch(b"second"))).base_offset == 1


@on_virtual_time
async def test_a_flood_leaves_room_in_the_queue_for_native_producers(monkeypatch):
    async with a_service() as service:
        client = await a_producer(service)
        channel = await service.native.open_channel("t")
        async with channel.producer() as producer:
            await producer.send(b"native")
            stall_the_bucket(monkeypatch, 3)
            for _ in range(50):
                client.send(produce_request("t", batch(bytes(1 << 20))))
            await asyncio.sleep(2)
            await producer.send(b"in between")
        offsets = [(await next_result(client)).base_offset for _ in range(50)]
        assert offsets == sorted(offsets)
        assert offsets[-1] == 2 + 50


def requests_until_paused(monkeypatch, client, request):
    # All requests arrive in one iteration here, whose time must not be what pauses the reading.
    monkeypatch.setattr(scheduler, "ITERATION_US", math.inf)
    paused = []
    monkeypatch.setattr(client, "pause_reading", lambda: paused.append(True))
    for count in range(1, 5_000):
        client.send(request)
        if paused:
            return count
    return None


@on_virtual_time
async def test_connections_share_the_memory_that_the_logs_have_borrowed(monkeypatch):
    monkeypatch.setattr(connection, "HELD_MAX_BYTES", 1_000_000)
    request = produce_request("t", batch(bytes(100_000)))
    async with a_service() as service:
        first, second = await a_producer(service), service.connect()
        monkeypatch.setattr(PchannelLeader, "borrowed_bytes", 2_000_000)
        assert requests_until_paused(monkeypatch, first, request) == 30
        assert requests_until_paused(monkeypatch, second, request) == 10


@pytest.mark.parametrize(("mode", "requests"), [("file", 10), ("object", 30)])
async def test_a_connection_queues_less_for_a_disk_than_for_a_bucket(
    monkeypatch, tmp_path, mode, requests
):
    monkeypatch.setattr(request_shares, "DISK_WRITING_BYTES", 1_000_000)
    monkeypatch.setattr(connection, "HELD_MAX_BYTES", 3_000_000)
    request = produce_request("t", batch(bytes(100_000)))
    url = tmp_path if mode == "file" else "memory://"
    async with connect(url, background=False) as store, service_on(store) as service:
        client = await a_producer(service)
        assert requests_until_paused(monkeypatch, client, request) == requests
        assert {(await next_result(client)).error_code for _ in range(requests)} == {0}
        assert len(await service.read("t")) >= requests


@pytest.mark.parametrize(
    ("request_", "most"),
    [(produce_request("t", batch(b"v")), 500), (MetadataRequest(topics=[]), 1_000)],
)
@on_virtual_time
async def test_tiny_requests_are_bounded_too(monkeypatch, request_, most):
    monkeypatch.setattr(connection, "HELD_MAX_BYTES", 1_000_000)
    async with a_service() as service:
        client = await a_producer(service)
        assert 0.9 * most < requests_until_paused(monkeypatch, client, request_) <= most
