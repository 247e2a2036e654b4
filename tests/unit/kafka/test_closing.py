"""A connection answers what it has begun before it closes, and then needs no garbage collection."""

import asyncio
import gc
import weakref
from itertools import product

import pytest
from tests.unit.kafka.acl_kit import logs_in
from tests.unit.kafka.service_kit import Wire, a_service, bare_connection, batch, produce_request
from tests.unit.kafka.test_back_pressure import a_producer, next_result, stall_the_bucket

from woodpecker.kafka import dispatch
from woodpecker.kafka.connection import connection
from woodpecker.kafka.wire import records_api
from woodpecker.kafka.wire.records_api import ListOffsetsRequest
from woodpecker.kafka.wire.session_api import (
    ApiVersionsRequest,
    ApiVersionsResponse,
    SaslHandshakeRequest,
)
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.access import users
from woodpecker.testing.virtual import on_virtual_time

GARBAGE = bytes(12)


def waiting_fetch():
    asked = records_api.FetchPartition(partition=0, fetch_offset=1, partition_max_bytes=1_000)
    topics = [records_api.FetchTopic(topic="t", partitions=[asked])]
    return records_api.FetchRequest(max_wait_ms=20_000, min_bytes=1, topics=topics)


async def add_user(service, name):
    access = service.context.access
    await access.change(lambda old: users.with_user(old, name))


async def by_garbage(_, client):
    client.send_bytes(GARBAGE)


async def by_first_user(service, _):
    await add_user(service, "ann")


async def by_the_server(service, _):
    for one in list(service.server._connections):
        one.close()


@pytest.mark.parametrize("close", [by_garbage, by_first_user, by_the_server])
@on_virtual_time
async def test_exactly_the_written_batches_are_answered(monkeypatch, close):
    async with a_service() as service:
        client = await a_producer(service)
        partition = await service.context.partitions.open("t", 0)
        stall_the_bucket(monkeypatch, 0.5)
        for _ in range(3):
            client.send(produce_request("t", batch(b"begun")))
        await asyncio.sleep(0.01)
        await close(service, client)
        client.send(produce_request("t", batch(b"too late")))
        assert [(await next_result(client)).base_offset for _ in range(3)] == [1, 2, 3]
        with pytest.raises(EOFError):
            await next_result(client)
        await asyncio.sleep(1)
        assert partition.end == 4


async def by_stopping(service, _):
    service.stopping = asyncio.ensure_future(service.server.close())


async def by_a_bug(_, client):
    client.send(ListOffsetsRequest(topics=[]))


async def assert_it_lingers(client):
    await asyncio.sleep(connection.LINGER_S - 0.1)
    assert not client.is_closed
    await asyncio.sleep(0.2)
    assert client.is_closed


@pytest.mark.parametrize(
    ("close", "stall_s"),
    [(by_first_user, 0), *product([by_garbage, by_stopping, by_a_bug], [0, 1.9])],
)
@on_virtual_time
async def test_a_client_has_time_to_read_its_last_response(monkeypatch, close, stall_s):
    monkeypatch.setitem(dispatch._ANSWERS, ListOffsetsRequest, None)
    async with a_service() as service:
        client = await a_producer(service)
        stall_the_bucket(monkeypatch, stall_s)
        client.send(produce_request("t", batch(b"last")))
        await asyncio.sleep(0.05)
        await close(service, client)
        assert (await next_result(client)).base_offset == 1
        await assert_it_lingers(client)


@on_virtual_time
async def test_that_time_begins_when_a_slow_client_has_taken_its_responses():
    async with a_service() as service:
        client = await a_producer(service)
        client._connection.pause_writing()
        await by_the_server(service, client)
        await asyncio.sleep(5)
        client._connection.resume_writing()
        await assert_it_lingers(client)


@on_virtual_time
async def test_a_waiting_fetch_does_not_delay_the_end():
    async with a_service() as service:
        client = await a_producer(service)
        client.send(waiting_fetch())
        await asyncio.sleep(1)
        await by_the_server(service, client)
        assert client.is_closed


@on_virtual_time
async def test_a_response_that_never_comes_does_not_keep_the_connection(monkeypatch):
    monkeypatch.setattr(connection, "CLOSING_S", 1)
    async with a_service() as service:
        client = await a_producer(service)
        stall_the_bucket(monkeypatch, 4)
        client.send(produce_request("t", batch(b"stuck")))
        client.send_bytes(GARBAGE)
        await asyncio.sleep(2)
        assert client.is_closed


@on_virtual_time
async def test_a_change_of_the_users_does_not_interrupt_a_login():
    async with a_service() as service:
        anonymous, client = service.connect(), service.connect()
        await anonymous.ask(MetadataRequest(topics=[]))
        await client.ask(ApiVersionsRequest())
        await client.ask(SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
        await add_user(service, "ann")
        await service.context.access.change(
            lambda old: users.with_plain_password(old, "ann", "a long secret", bytes(16))
        )
        await add_user(service, "bob")
        await asyncio.sleep(connection.LINGER_S + 0.1)
        assert anonymous.is_closed
        assert await logs_in(client, "ann", "a long secret")


async def idle(client):
    await client.ask(ApiVersionsRequest())


async def half_a_request(client):
    client.send_bytes(client.frame(produce_request("t", batch(bytes(1_000))))[:500])


async def produced(client):
    for data in batch(b"a"), batch(b"b"), b"not a batch":
        await client.produce("t", data)
    await client.produce("unknown", batch(b"c"))
    client.send(produce_request("t", batch(b"in flight")))


async def fetching(client):
    client.send(waiting_fetch())
    await asyncio.sleep(1)


async def thrown_out(client):
    await client.ask(MetadataRequest(topics=None))
    client.send_bytes(GARBAGE)


@pytest.mark.parametrize("visit", [idle, half_a_request, produced, fetching, thrown_out])
@on_virtual_time
async def test_a_closed_connection_leaves_no_reference_cycle(visit):
    async def come_and_go():
        client = service.connect()
        await visit(client)
        client.close()
        return weakref.ref(vars(client).pop("_connection"))

    async with a_service() as service:
        await a_producer(service)
        gc.collect()
        gc.disable()
        try:
            gone = await come_and_go()
            await asyncio.sleep(1)
            # Unlike the real runtime, the virtual one keeps ended tasks until others have started.
            service.runtime.tasks = [task for task in service.runtime.tasks if not task.done()]
            assert gone() is None
            gc.set_debug(gc.DEBUG_SAVEALL)
            gc.collect()
            modules = {type(one).__module__ for one in gc.garbage}
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
            gc.enable()
        assert not [one for one in modules if one.startswith("woodpecker.kafka")]


@on_virtual_time
async def test_a_server_that_closes_leaves_no_request_running(monkeypatch):
    tasks = []

    async def hang(*_):
        tasks.append(asyncio.current_task())
        await asyncio.Event().wait()

    monkeypatch.setitem(dispatch._ANSWERS, ListOffsetsRequest, hang)
    async with a_service() as service:
        service.connect().send(ListOffsetsRequest(topics=[]))
        await asyncio.sleep(1)
        await service.server.close()
        assert [task.done() for task in tasks] == [True]


@on_virtual_time
async def test_a_member_that_has_stepped_aside_answers_not_even_the_first_request():
    async def answer(_):
        return ApiVersionsResponse(error_code=0, api_keys=[])

    client = Wire(bare_connection(answer, refuses_clients=lambda: True), "new")
    with pytest.raises(EOFError):
        await client.ask(ApiVersionsRequest())
