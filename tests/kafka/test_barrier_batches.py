"""Real consumers read a broadcast, although its batch has an unusual producer epoch [C891]."""

import asyncio
from contextlib import closing

import aiokafka
import confluent_kafka
import kafka
from tests.integration.channels.test_whole_transactions import running
from tests.kafka.conftest import up_for_kafka

WAIT_S = 60


def by_librdkafka(address):
    settings = {"bootstrap.servers": address, "group.id": "g", "check.crcs": True}
    with closing(confluent_kafka.Consumer(settings | {"fetch.wait.max.ms": 50})) as consumer:
        consumer.assign([confluent_kafka.TopicPartition("rows", 0, 0)])
        message = consumer.poll(WAIT_S)
        return message.value(), message.headers()[0][0]


def by_kafka_python(address):
    options = {"auto_offset_reset": "earliest", "consumer_timeout_ms": WAIT_S * 1000}
    with closing(kafka.KafkaConsumer("rows", bootstrap_servers=address, **options)) as consumer:
        message = next(consumer)
        return message.value, message.headers[0][0]


async def by_aiokafka(address):
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
    async with aiokafka.AIOKafkaConsumer("rows", bootstrap_servers=address, **options) as consumer:
        message = await asyncio.wait_for(consumer.getone(), WAIT_S)
        return message.value, message.headers[0][0]


async def test_each_client_reads_a_barrier(tmp_path):
    server, expected = up_for_kafka(tmp_path), (b"schema", "woodpecker.broadcast")
    async with running(server) as client:
        await client.create_channel("rows")
        await client.broadcast(["rows"], b"schema", barrier=True)
        for read in by_librdkafka, by_kafka_python:
            assert await asyncio.to_thread(read, server.kafka) == expected
        assert await by_aiokafka(server.kafka) == expected
