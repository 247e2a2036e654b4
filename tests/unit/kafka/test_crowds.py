"""A busy server makes its clients wait in turn, and the wait neither harms nor outlives them."""

import asyncio
from contextlib import contextmanager
from functools import partial

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request
from tests.unit.kafka.test_fetch import (
    change_rules,
    errors,
    fetch,
    reader_with_a_key,
    request,
    sizes,
)

from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.kafka.connection.response_memory import STARVED_BYTES, ResponseMemory
from woodpecker.kafka.fetch.empty_answer import PATIENT_VERSION
from woodpecker.kafka.wire import groups_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import FetchRequest, ProduceRequest
from woodpecker.kafka.wire.session_api import ApiVersionsRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest, MetadataTopic
from woodpecker.streaming.core.access import users
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.testing.virtual import on_virtual_time


@contextmanager
def held(service, *kinds):
    """Let work of these kinds wait, as on a full server, while all other work gets its turn."""
    scheduler, waiting = service.node.scheduler, []

    class Full(Scheduler):
        has_room = property(lambda _: False, lambda *_: None)

        def join(self, kind, start, account=None, cost_us=0):
            if kind in kinds:
                waiting.append((kind, start, account))
            else:
                asyncio.get_running_loop().call_soon(start)

    scheduler.__class__ = Full
    try:
        yield waiting
    finally:
        scheduler.__class__ = Scheduler
        for turn in waiting:
            scheduler.join(*turn)


async def a_client(service):
    client = service.connect()
    await client.create("t")
    await client.produce("t", batch(b"first"))
    return client


async def idle_fetch(service, version=PATIENT_VERSION):
    """Return a consumer and the task of its Fetch, long after the wait that it has asked for."""
    consumer = service.connect()
    answer = asyncio.ensure_future(consumer.ask(request([1], wait_ms=500), version))
    await asyncio.sleep(2)
    return consumer, answer


@on_virtual_time
async def test_an_empty_answer_waits_for_its_turn_but_records_do_not():
    async with a_service() as service:
        producer = await a_client(service)
        with held(service, Kind.EMPTY_ANSWER):
            _, answer = await idle_fetch(service)
            assert not answer.done()
            await producer.produce("t", batch(b"second"))
            assert b"second" in b"".join((await answer).responses[0].partitions[0].records)


@on_virtual_time
async def test_an_empty_answer_leaves_in_its_turn():
    async with a_service() as service:
        await a_client(service)
        with held(service, Kind.EMPTY_ANSWER):
            _, answer = await idle_fetch(service)
        assert (await answer).responses[0].partitions[0].high_watermark == 1


@pytest.mark.parametrize("is_early", [False, True])
@on_virtual_time
async def test_an_empty_answer_holds_up_no_other_request_of_its_connection(is_early):
    async with a_service() as service:
        await a_client(service)
        with held(service, Kind.EMPTY_ANSWER):
            consumer = service.connect()
            consumer.send(request([1], wait_ms=500), PATIENT_VERSION)
            await asyncio.sleep(0.1 if is_early else 2)
            consumer.send(MetadataRequest(topics=[]))
            async with asyncio.timeout(1):
                await consumer.answer(FetchRequest, PATIENT_VERSION)
                assert (await consumer.answer(MetadataRequest)).brokers


@on_virtual_time
async def test_clients_as_impatient_as_kafka_go_get_their_empty_answers_with_ordinary_work():
    async with a_service() as service:
        await a_client(service)
        with held(service, Kind.EMPTY_ANSWER):
            _, answer = await idle_fetch(service, PATIENT_VERSION - 1)
            assert answer.done()


@on_virtual_time
async def test_a_cheap_request_does_not_overtake_a_queued_one_of_its_connection():
    async with a_service() as service:
        client = await a_client(service)
        with held(service, Kind.PRODUCE):
            client.send(produce_request("t", batch(b"second")))
            client.send(request([1]))
            await service.connect().ask(ApiVersionsRequest())
            assert await service.values("t") == [b"first"]
        assert (await client.answer(ProduceRequest)).responses[0].name == "t"
        assert (await client.answer(FetchRequest)).responses[0].partitions[0].error_code == 0
        assert await service.values("t") == [b"first", b"second"]


@pytest.mark.parametrize("is_woken", [False, True])
@on_virtual_time
async def test_a_fetch_does_not_outlive_its_permission_in_a_queue(is_woken):
    async with a_service() as service:
        client, producer, grants = await reader_with_a_key(service)
        answer = asyncio.ensure_future(fetch(client, [1, 1], wait_ms=9_000))
        if is_woken:
            await asyncio.sleep(1)
        with held(service, Kind.FOLLOW) as waiting:
            assert not (await producer.produce("t", batch(b"secret"))).error_code
            await asyncio.sleep(1)
            assert len(waiting) == 1
            await change_rules(service, lambda old: users.revoked(old, "shop", grants[:1]))
        denied = [Error.TOPIC_AUTHORIZATION_FAILED] * 2
        assert (errors(await answer), sizes(await answer)) == (denied, [0, 0])


@on_virtual_time
async def test_the_queued_requests_of_a_client_that_has_left_cost_nothing():
    async with a_service() as service:
        client, queue = await a_client(service), service.node.scheduler.queues[Kind.PRODUCE]
        before_us = queue.work_us
        with held(service, Kind.PRODUCE):
            client.send(produce_request("t", batch(b"given up")))
            client.close()
            await asyncio.sleep(1)
        await asyncio.sleep(1)
        assert (await service.values("t"), queue.work_us) == ([b"first"], before_us)


@on_virtual_time
async def test_a_queued_batch_with_acks_0_is_written_after_its_client_has_left():
    async with a_service() as service:
        client = await a_client(service)
        with held(service, Kind.PRODUCE):
            client.send(produce_request("t", batch(b"second"), acks=0))
            client.close()
            await asyncio.sleep(1)
        await asyncio.sleep(1)
        assert await service.values("t") == [b"first", b"second"]


@on_virtual_time
async def test_a_session_does_not_expire_while_its_heartbeat_is_queued():
    protocols = [groups_api.Protocol(name="range", metadata=b"")]
    join = groups_api.JoinGroupRequest(
        group_id="g", session_timeout_ms=6_000, member_id="", protocol_type="x", protocols=protocols
    )
    async with a_service() as service:
        client = service.connect()
        joined = await client.ask(join, 3)
        who = {"group_id": "g", "generation_id": joined.generation_id}
        who["member_id"] = joined.member_id
        await client.ask(groups_api.SyncGroupRequest(**who, assignments=[]))
        with held(service, Kind.HEARTBEAT):
            client.send(groups_api.HeartbeatRequest(**who))
            await asyncio.sleep(20)
        assert (await client.answer(groups_api.HeartbeatRequest)).error_code == Error.NONE


@on_virtual_time
async def test_a_new_member_keeps_its_id_and_its_session_while_its_requests_are_queued():
    protocols = [groups_api.Protocol(name="range", metadata=b"")]
    join = partial(
        groups_api.JoinGroupRequest,
        group_id="g", session_timeout_ms=6_000, rebalance_timeout_ms=60_000, protocol_type="x",
        protocols=protocols,
    )  # fmt: skip
    async with a_service() as service:
        client = service.connect()

        async def after_a_wait(asked, version):
            with held(service, Kind.GROUP):
                client.send(asked, version)
                await asyncio.sleep(20)
            answer = await client.answer(type(asked), version)
            assert answer.error_code == Error.NONE
            return answer

        member = (await client.ask(join(member_id=""), 5)).member_id
        joined = await after_a_wait(join(member_id=member), 5)
        who = {"group_id": "g", "generation_id": joined.generation_id, "member_id": member}
        await after_a_wait(groups_api.SyncGroupRequest(**who, assignments=[]), 3)


@on_virtual_time
async def test_a_connection_that_never_repeats_its_refused_batches_is_closed(monkeypatch, caplog):
    monkeypatch.setattr("woodpecker.kafka.connection.connection.REFUSED_MAX_COUNT", 2)
    async with a_service() as service:
        await a_client(service)
        (connection,) = service.server._connections
        connection.session.producers.refused |= {(1, number): (0, 0) for number in range(3)}
        await asyncio.sleep(10)
        assert (service.server.connections, "refused batches" in caplog.text) == (0, True)


@on_virtual_time
async def test_one_batch_wakes_its_consumers_a_few_at_a_time():
    async with a_service() as service:
        producer, crowd = await a_client(service), [service.connect() for _ in range(500)]
        answers = [asyncio.ensure_future(one.ask(request([1], wait_ms=9_000))) for one in crowd]
        await asyncio.sleep(1)
        producer.send(produce_request("t", batch(b"second")))
        await asyncio.wait(answers, return_when=asyncio.FIRST_COMPLETED)
        assert sum(one.done() for one in answers) < 300
        await asyncio.gather(*answers)


@on_virtual_time
async def test_encoded_topics_follow_their_partitions_and_the_version():
    async with a_service() as service:
        client, asked = await a_client(service), MetadataRequest(topics=[MetadataTopic(name="t")])
        for count in (1, 3):
            for version in (4, 12, 4):
                (topic,) = (await client.ask(asked, version)).topics
                assert [one.partition_index for one in topic.partitions] == [*range(count)]
            await service.context.topics.grow("t", count + 2)


async def test_a_fetch_that_got_no_memory_counts_towards_the_next_turn():
    one = ResponseMemory(budget := MemoryBudget(), str)
    for line in (budget.responses, budget.light):
        budget.add(line, budget.limit_bytes)
    assert not one.next.ask(2 << 20)
    assert not await one.wait(0)
    assert (one.is_starved, one.last_bytes) == (True, STARVED_BYTES)
