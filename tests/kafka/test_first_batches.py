"""Real clients keep every message when a leader does not know their producer [C770, C772]."""

import asyncio
import os
from contextlib import closing
from pathlib import Path

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer
from kafka import KafkaProducer
from tests.kafka.conftest import node_with
from tests.processes import running_async

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.kafka.api.produce import ProduceHandler
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming import Standalone

VALUES, PATIENCE_S = [b"%d" % number for number in range(10)], 60


@pytest.fixture
async def served(tmp_path):
    port = free_port()
    async with (
        wp.connect(f"file://{tmp_path}") as logs,
        Standalone(logs, kafka_port=port) as service,
        service.connect() as client,
    ):
        await client.create_channel("t")
        yield f"127.0.0.1:{port}", client


async def stored(client):
    channel = await client.open_channel("t")
    return [bytes(one.payload) async for one in channel.consume("earliest", end="tail")]


async def with_librdkafka(broker, *waves):
    options = {"bootstrap.servers": broker, "enable.idempotence": True, "batch.num.messages": 1}
    producer, errors = Producer(options), []
    for wave in waves:
        for value in await wave():
            producer.produce("t", value, on_delivery=lambda error, _: errors.append(error))
        assert await asyncio.to_thread(producer.flush, PATIENCE_S) == 0
    assert not any(errors)


async def with_aiokafka(broker, *waves):
    async with AIOKafkaProducer(bootstrap_servers=broker, enable_idempotence=True) as producer:
        for wave in waves:
            await asyncio.gather(*[await producer.send("t", value) for value in await wave()])


async def with_kafka_python(broker, *waves):
    def send(values):
        for sent in [producer.send("t", value) for value in values]:
            sent.get(PATIENCE_S)

    options = {"bootstrap_servers": broker, "enable_idempotence": True}
    with closing(await asyncio.to_thread(KafkaProducer, **options)) as producer:
        for wave in waves:
            await asyncio.to_thread(send, await wave())


async def all_values():
    return VALUES


async def test_a_first_batch_that_another_leader_refused_is_not_lost(served, monkeypatch):
    put, refused = ProduceHandler._put, []

    def refuse_the_first_and_forget_it(self, name, partition, data, head, *more, **options):
        if refused:
            return put(self, name, partition, data, head, *more, **options)
        refused.append(head.sequence)
        return self._refused(KafkaRefusal(Error.NOT_LEADER_OR_FOLLOWER, "it has moved"))

    monkeypatch.setattr(ProduceHandler, "_put", refuse_the_first_and_forget_it)
    broker, client = served
    await with_librdkafka(broker, all_values)
    assert refused == [0]
    assert await stored(client) == VALUES


@pytest.mark.parametrize("produce", [with_librdkafka, with_aiokafka, with_kafka_python])
async def test_a_producer_without_a_session_goes_on(served, produce):
    broker, client = served

    async def after_a_recreation():
        await client.delete_channel("t")
        await client.create_channel("t")
        return VALUES

    await produce(broker, all_values, after_a_recreation)
    assert await stored(client) == VALUES


@pytest.mark.parametrize("kind", ["plain", "transactional"])
async def test_kafkajs_loses_nothing_if_one_partition_of_its_calls_has_no_session(served, kind):
    broker, client = served
    for name in "kept", "renewed":
        await client.create_channel(name)
    env = os.environ | await asyncio.to_thread(node_with, "kafkajs@2.2.4")
    argv = "node", Path(__file__).with_name("overlapping_calls.js"), broker, kind
    async with running_async(argv, env=env, stdin=asyncio.subprocess.PIPE) as process:
        assert await process.stdout.readline() == b"sent\n"
        await client.delete_channel("renewed")
        await client.create_channel("renewed")
        process.stdin.write(b"\n")
        assert await process.stdout.readline() == b"sent\n"
    # A transaction's commit is answered before its messages are visible.
    for name, expected in ("kept", [*VALUES, b"first"]), ("renewed", VALUES):
        reader = aiter((await client.open_channel(name)).consume("earliest"))
        assert sorted([bytes((await anext(reader)).payload) for _ in expected]) == expected
        await reader.aclose()
