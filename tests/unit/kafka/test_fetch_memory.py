"""When memory is short, responses get smaller, clients wait, and stalled ones are dropped."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

from woodpecker.kafka.wire.records_api import (
    FetchPartition,
    FetchRequest,
    FetchTopic,
    ProduceRequest,
)
from woodpecker.streaming import standalone
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.memory import Purpose
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.virtual import on_virtual_time

BUDGET, PARTITIONS = 4 << 20, 8
BEGUN = 70_000  # with this much of a request, a connection reserves for all of it
BATCH = batch(bytes(100_000))


@pytest.fixture(autouse=True)
def small_budget(monkeypatch):
    settings = replace(standalone.SETTINGS, budget_bytes=BUDGET)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)


@asynccontextmanager
async def a_backlog():
    async with a_service() as service:
        client = service.connect("reader")
        await client.create("t", partitions=PARTITIONS)
        for index in range(PARTITIONS):
            await client.produce("t", BATCH, index)
        yield service, client
    assert service.node.memory.is_unreserved


def fetch_of(offset=0, wait_ms=500, min_bytes=1, count=PARTITIONS):
    partitions = [
        FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
        for index in range(count)
    ]
    topics = [FetchTopic(topic="t", partitions=partitions)]
    return FetchRequest(max_wait_ms=wait_ms, min_bytes=min_bytes, topics=topics)


async def fetched_bytes(client, **asked):
    partitions = (await client.ask(fetch_of(**asked))).responses[0].partitions
    assert not any(one.error_code for one in partitions)
    return sum(len(part) for one in partitions for part in one.records or ())


async def stalled_crowd(service):
    """Return clients whose unsent responses take all the memory."""
    crowd = []
    while service.node.memory.responses.admits(len(BATCH)):
        crowd.append(client := service.connect())
        client.writelines = lambda _, client=client: client._connection.pause_writing()
        client.send(fetch_of())
        await asyncio.sleep(0.01)
    return crowd


@on_virtual_time
async def test_a_response_is_cut_to_the_budget_but_any_batch_is_served():
    async with a_backlog() as (_, client):
        assert len(BATCH) <= await fetched_bytes(client) <= BUDGET // 16
        await client.produce("t", large := batch(bytes(900_000)))
        assert await fetched_bytes(client, offset=1) == len(large)


@on_virtual_time
async def test_stalled_clients_are_dropped_only_when_another_waits():
    async with (
        a_backlog() as (service, client),
        service.node.memory.reserve(Purpose.LIGHT_RESPONSES, BUDGET),
    ):
        crowd = await stalled_crowd(service)
        await asyncio.sleep(10)
        assert not any(one.is_closed for one in crowd)
        sizes = [await fetched_bytes(client) for _ in range(10)]
        assert (sizes[0], sizes[-1] > 0) == (0, True)
        assert [one for one in crowd if one.is_closed] == crowd[:1]


@on_virtual_time
async def test_slow_readers_stay_and_hold_up_neither_producers_nor_live_consumers():
    async with a_backlog() as (service, client):
        crowd, live = await stalled_crowd(service), service.connect()
        waiting = asyncio.ensure_future(fetched_bytes(client, wait_ms=30_000))
        for second in range(8):
            for one in crowd:
                one.unsent_bytes = 100 - second
            await live.produce("t", small := batch(b"news"))
            assert await fetched_bytes(live, offset=1) == (second + 1) * len(small)
            await asyncio.sleep(1)
        state = await ask_coordinator(service.native.environment, DescribeCluster(), "ask")
        assert list(state.nodes[0].memory.waiters) == ["Kafka client 'reader' at 127.0.0.1"]
        crowd[0]._connection.resume_writing()
        assert await waiting
        assert not any(one.is_closed for one in crowd)


@on_virtual_time
async def test_long_polls_respond_early_with_what_they_hold():
    async with a_backlog() as (service, client):
        asked = {"wait_ms": 60_000, "min_bytes": 1 << 20, "count": 1}
        polls = asyncio.gather(*(fetched_bytes(service.connect(), **asked) for _ in range(4)))
        await asyncio.sleep(1)
        assert await fetched_bytes(client, wait_ms=10_000)
        assert await polls == [len(BATCH)] * 4


async def finish_request(client, rest):
    assert client.is_read
    client.send_bytes(rest)
    answer = await client.answer(ProduceRequest)
    assert not answer.responses[0].partition_responses[0].error_code


@pytest.mark.parametrize(("sent", "count"), [(1_000, 20), (BEGUN, 3)])
@on_virtual_time
async def test_producers_that_trickle_let_others_pass_and_finish_too(sent, count):
    async with a_backlog() as (service, client):
        frame = client.frame(produce_request("t", batch(bytes(900_000))))
        slow = {service.connect(): sent for _ in range(count)}
        for one in slow:
            one.send_bytes(frame[:sent])
        client.send_bytes(frame[:BEGUN])
        for _ in range(10):
            await asyncio.sleep(1)
            for one, at in slow.items():
                if one.is_read:
                    one.send_bytes(frame[at : at + 1])
                    slow[one] += 1
        await finish_request(client, frame[BEGUN:])
        for one, at in slow.items():
            await finish_request(one, frame[at:])


@on_virtual_time
async def test_an_abandoned_request_is_dropped_once_a_slow_one_needs_its_place():
    async with a_backlog() as (service, client):
        frame = client.frame(produce_request("t", batch(bytes(900_000))))
        silent, slow = service.connect(), service.connect()
        for one in (silent, slow, client):
            assert not silent.is_closed
            one.send_bytes(frame[:BEGUN])
            await asyncio.sleep(6)
        assert silent.is_closed
        for one in (client, slow):
            await finish_request(one, frame[BEGUN:])


@on_virtual_time
async def test_a_trickle_that_holds_much_and_cannot_step_aside_is_dropped():
    async with a_backlog() as (service, client):
        frame, sent = client.frame(produce_request("t", batch(bytes(3 << 20)))), 2 << 20
        slow = [service.connect(), service.connect()]
        for one in slow:
            one.send_bytes(frame[:BEGUN])
            await asyncio.sleep(3)
            one.send_bytes(frame[BEGUN:sent])
        client.send_bytes(frame[:BEGUN])
        for at in range(sent, sent + 6):
            await asyncio.sleep(1)
            for one in slow:
                one.send_bytes(frame[at : at + 1])
        assert ([one.is_closed for one in slow], client.is_read) == ([False, True], True)


@on_virtual_time
async def test_readers_of_a_native_message_that_exceeds_the_budget_take_turns():
    async with a_backlog() as (service, _):
        channel = (await service.native.open_channel("t")).partition(0)
        async with channel.producer() as producer:
            await producer.send(bytes(BUDGET + 1))
        # The second time, it comes from the archive.
        for age_s in (0, 200):
            await asyncio.sleep(age_s)
            readers = [fetched_bytes(service.connect(), offset=1, count=1) for _ in range(3)]
            assert min(await asyncio.gather(*readers)) > BUDGET


@on_virtual_time
async def test_consumers_that_pause_are_not_dropped_for_a_waiting_producer():
    async with a_backlog() as (service, client):
        crowd = await stalled_crowd(service)
        frame = client.frame(produce_request("t", batch(bytes(900_000))))
        for producer in (service.connect(), client):
            producer.send_bytes(frame[:BEGUN])
        assert not client.is_read
        await asyncio.sleep(5)
        assert not any(one.is_closed for one in crowd)


@on_virtual_time
async def test_a_producer_that_pauses_is_not_dropped_for_a_waiting_consumer():
    async with a_backlog() as (service, client):
        await stalled_crowd(service)
        producer = service.connect()
        producer.send_bytes(producer.frame(produce_request("t", batch(bytes(900_000))))[:BEGUN])
        assert await fetched_bytes(client, wait_ms=10_000)
        assert not producer.is_closed
