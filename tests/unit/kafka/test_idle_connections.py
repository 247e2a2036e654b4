"""Connections of clients that vanish, or that never send anything again, are closed."""

import asyncio
import socket

import pytest
from tests.unit.kafka.service_kit import Wire, a_service, bare_connection, batch, produce_request
from tests.unit.kafka.txn_kit import ID, a_cluster, a_producer, state_of

from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest, OffsetFetchRequest
from woodpecker.kafka.wire.records_api import ProduceRequest
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep

MINUTE_MS = 60_000


async def test_the_kernel_probes_a_silent_client():
    connection = bare_connection()
    with (
        socket.create_server(("127.0.0.1", 0)) as port,
        socket.create_connection(port.getsockname()),
    ):
        near, _ = port.accept()
        await asyncio.get_running_loop().connect_accepted_socket(lambda: connection, near)
        is_probed = near.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        after_s = near.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
        connection.abort()
        await asyncio.sleep(0)
    assert is_probed
    assert after_s < 60


@on_virtual_time
async def test_only_an_idle_connection_is_closed_after_ten_minutes():
    async with a_service() as service:
        idle, busy, waiting = service.connect(), service.connect(), service.connect()
        await idle.create("slow")
        await service.set_quota("slow", bytes_s=1)
        await waiting.produce("slow", batch(bytes(1_000)))
        waiting.send(produce_request("slow", batch(b"delayed for a quarter of an hour")))
        for minutes, is_closed in ((9, False), (3, True)):
            await busy.described("slow")
            await service.runtime.sleep_ms(minutes * MINUTE_MS)
            assert (idle.is_closed, busy.is_closed, waiting.is_closed) == (is_closed, False, False)
        await service.set_quota("slow", bytes_s=1_000_000)
        (topic,) = (await waiting.answer(ProduceRequest)).responses
        assert topic.partition_responses[0].base_offset == 1


@on_virtual_time
async def test_a_producer_that_stalls_after_adding_offsets_is_disconnected_and_can_still_commit():
    async with a_cluster() as cluster:
        stalled, finished = await a_producer(cluster), await a_producer(cluster, "other")
        assert not (await finished.add_group() or await finished.end())
        await stalled.write(b"x", 7)
        await cluster.runtime.sleep_ms(20_000)
        assert sum(wire.is_closed for wire in stalled.wires.values()) == 1
        assert not any(wire.is_closed for wire in finished.wires.values())
        assert not await stalled.end()
        assert await state_of(cluster) == ([b"x"], [b"x"], 7)


@pytest.mark.parametrize("has_left", [True, False])
@on_virtual_time
async def test_that_stall_is_ended_sooner_only_after_a_member_has_left(has_left):
    async with a_cluster() as cluster:
        await cluster.runtime.sleep_ms(MINUTE_MS)
        stalled = await a_producer(cluster)
        assert not await stalled.add_group()
        if has_left:
            [broker] = [one for one in cluster.brokers.values() if one.node and one.leader("p3")]
            await broker.node.release_all()
        await cluster.runtime.sleep_ms(1_200)
        assert not any(wire.is_closed for wire in stalled.wires.values())
        await cluster.runtime.sleep_ms(1_800)
        assert any(wire.is_closed for wire in stalled.wires.values()) == has_left
        assert not await stalled.end()


@pytest.mark.parametrize("has_left", [True, False])
@on_virtual_time
async def test_a_producer_that_looks_for_its_coordinator_after_a_departure_is_woken(has_left):
    async with a_cluster() as cluster:
        await cluster.runtime.sleep_ms(MINUTE_MS)
        staying, *_, leaving = [one for one in cluster.brokers.values() if one.node]
        if has_left:
            await leaving.node.release_all()
        looking, other = staying.connect(), staying.connect()
        looking.send(FindCoordinatorRequest(key=ID, key_type=1))
        await cluster.runtime.sleep_ms(20_000)
        assert (looking.is_closed, other.is_closed) == (has_left, False)


async def unused(server, client="test"):
    wire = Wire(server.connect(""), client)
    await wire.ask(ApiVersionsRequest())
    return wire


@on_virtual_time
async def test_after_a_start_a_producer_loses_only_the_connection_to_its_coordinator():
    async with a_service() as service:
        ordinary, stranger = await unused(service.server), await unused(service.server, "other")
        for _ in range(3):
            await ordinary.ask(FindCoordinatorRequest(key=ID, key_type=1))
            to_coordinator = await unused(service.server)
            await service.runtime.sleep_ms(3_000)
            assert to_coordinator.is_closed
        assert not (ordinary.is_closed or stranger.is_closed)


@on_virtual_time
async def test_the_last_broker_leaves_a_producer_its_ordinary_connection():
    async with a_cluster() as cluster:
        await cluster.runtime.sleep_ms(MINUTE_MS)
        for name in ("n1", "n2", "n3"):
            await cluster.kill(name)
        staying = [await cluster.leading(name) for name in ("p1", "p2", "p3")][-1]
        ordinary, to_coordinator = staying.connect(), await unused(staying.server)
        await ordinary.ask(FindCoordinatorRequest(key=ID, key_type=1))
        await cluster.runtime.sleep_ms(20_000)
        assert (to_coordinator.is_closed, ordinary.is_closed) == (True, False)


@on_virtual_time
async def test_a_stalled_producer_is_woken_repeatedly_but_not_forever():
    async with a_cluster() as cluster:
        await cluster.runtime.sleep_ms(MINUTE_MS)
        assert not await (await a_producer(cluster)).add_group()
        await cluster.runtime.sleep_ms(16_000)
        closed = []
        for _ in range(6):
            wire = await unused(cluster.brokers["n0"].server)
            await cluster.runtime.sleep_ms(16_000)
            closed.append(wire.is_closed)
        assert closed[:2] == [True, True]
        assert not closed[-1]


@on_virtual_time
async def test_a_request_for_offsets_is_not_retried_after_its_client_has_left():
    async with a_service() as service:
        attempts = []

        async def unavailable(group):
            attempts.append(group)
            raise KafkaRefusal(Error.LEADER_NOT_AVAILABLE, "its coordinator is moving")

        service.context.groups.committed = unavailable
        client = service.connect()
        client.send(OffsetFetchRequest(group_id="g"))
        await service.runtime.sleep_ms(2_000)
        client.close()
        await service.runtime.sleep_ms(10)
        before = len(attempts)
        await service.runtime.sleep_ms(20_000)
        assert len(attempts) == before > 1
