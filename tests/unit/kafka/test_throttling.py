"""A rate quota delays Kafka producers. It never refuses, drops or reorders their batches."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

from woodpecker.kafka.connection import connection
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.testing.virtual import on_virtual_time

RATE = 10_000
VALUES = [b"%2000d" % number for number in range(50)]  # ten seconds' worth


async def limited(service, **limits):
    client = service.connect()
    await client.create("t")
    await service.set_quota("t", **(limits or {"bytes_s": RATE}))
    return client


def send_all(client, acks=-1):
    for value in VALUES:
        client.send(produce_request("t", batch(value), acks=acks))


@on_virtual_time
async def test_pipelined_batches_are_all_written_in_order_at_the_rate():
    async with a_service() as service:
        client = await limited(service)
        began_ms = service.runtime.monotonic_ms()
        send_all(client)
        answers = [await client.answer(ProduceRequest) for _ in VALUES]
        results = [one.responses[0].partition_responses[0] for one in answers]
        assert [(one.error_code, one.base_offset) for one in results] == [
            (Error.NONE, offset) for offset in range(len(VALUES))
        ]
        assert 8_500 < service.runtime.monotonic_ms() - began_ms < 10_500
        assert answers[0].throttle_time_ms == 0
        assert any(one.throttle_time_ms for one in answers)


@on_virtual_time
async def test_a_client_that_obeys_the_throttle_time_gets_the_whole_rate():
    async with a_service() as service:
        client = await limited(service)
        began_ms = service.runtime.monotonic_ms()
        for value in VALUES:
            answer = await client.ask(produce_request("t", batch(value)))
            await asyncio.sleep(answer.throttle_time_ms / 1000)
        assert await service.values("t") == VALUES
        assert 8_500 < service.runtime.monotonic_ms() - began_ms < 10_500


@on_virtual_time
async def test_a_new_connection_for_each_batch_does_not_escape_the_quota():
    async with a_service() as service:
        await limited(service)
        began_ms = service.runtime.monotonic_ms()
        for value in VALUES:
            assert not (await service.connect().produce("t", batch(value))).error_code
        assert service.runtime.monotonic_ms() - began_ms > 8_500


@pytest.mark.parametrize("leaves", [False, True])
@on_virtual_time
async def test_batches_without_acknowledgement_arrive_even_if_their_client_has_left(leaves):
    async with a_service() as service:
        client = await limited(service)
        send_all(client, acks=0)
        await asyncio.sleep(2)
        if leaves:
            client.close()
        await asyncio.sleep(2)
        assert len(await service.values("t")) < len(VALUES)
        await asyncio.sleep(8)
        assert await service.values("t") == VALUES
        assert service.server.connections == (0 if leaves else 1)


@on_virtual_time
async def test_what_clients_that_have_left_may_hold_in_memory_is_bounded(monkeypatch, caplog):
    monkeypatch.setattr(connection, "ORPHANED_MAX_BYTES", 300_000)
    async with a_service() as service:
        for client in await limited(service), service.connect():
            send_all(client, acks=0)
            client.close()
        await asyncio.sleep(1)
        assert 0 < service.server._shared.budget.orphaned_bytes <= 300_000
        await asyncio.sleep(29)
        assert service.server._shared.budget.orphaned_bytes == 0
        assert len(VALUES) <= len(await service.values("t")) < 2 * len(VALUES)
        assert "acks=0 are dropped" in caplog.text


@on_virtual_time
async def test_a_waiting_batch_is_not_written_after_its_client_has_given_up():
    """The client sends it again on its next connection, so it would be a duplicate."""
    async with a_service() as service:
        client = await limited(service)
        await client.produce("t", batch(bytes(10 * RATE)))
        client.send(produce_request("t", batch(b"late")))
        client.send(produce_request("t", batch(b"unacknowledged"), acks=0))
        await asyncio.sleep(1)
        client.close()
        await asyncio.sleep(15)
        assert (await service.values("t"))[1:] == [b"unacknowledged"]


@on_virtual_time
async def test_a_wait_ends_when_the_quota_is_removed_and_spares_other_topics():
    async with a_service() as service:
        client, other = await limited(service), service.connect()
        await other.create("free")
        await client.produce("t", batch(bytes(100 * RATE)))
        client.send(produce_request("t", batch(b"next")))
        async with asyncio.timeout(3):
            assert not (await other.produce("free", batch(b"x"))).error_code
            await service.set_quota("t")
            await client.answer(ProduceRequest)


@on_virtual_time
async def test_native_producers_get_their_turn_beside_a_kafka_producer():
    async with a_service() as service:
        send_all(await limited(service))
        await asyncio.sleep(2)
        channel = await service.native.open_channel("t")
        async with channel.producer() as producer, asyncio.timeout(3):
            for _ in range(3):
                await producer.send(b"native")


@on_virtual_time
async def test_a_full_storage_quota_gives_a_final_error_and_a_log_line(caplog):
    async with a_service() as service:
        client = await limited(service, bytes_kept=1_000)
        await client.produce("t", batch(bytes(2_000)))
        await asyncio.sleep(1.5)
        for _ in range(2):
            assert (await client.produce("t", batch(b"x"))).error_code == Error.POLICY_VIOLATION
        assert caplog.text.count("1000 bytes kept") == 1
