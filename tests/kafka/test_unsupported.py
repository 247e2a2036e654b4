"""Real clients fail at once for what a store at feature level 2 lacks, and the server logs why."""

from __future__ import annotations

import asyncio

import pytest
import pytest_asyncio
from confluent_kafka import KafkaException, Producer, ShareConsumer
from tests.integration.streaming_kit import up
from tests.kafka.conftest import CACHE
from tests.kafka.librdkafka import TIMEOUT_S
from tests.kafka.librdkafka_consumers import consumer_of, first_error
from tests.kafka.test_same_answers import HERE, JAVA, lines_of

import woodpecker as wp
from woodpecker.bench.peers.kafka_server import kafka_jars
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def older(tmp_path_factory):
    """The process, and where it serves Kafka's clients."""
    directory = tmp_path_factory.mktemp("older")
    async with wp.connect(str(directory / "store"), background=False) as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await records.change(FEATURES, lambda _: Features(level=2))
    service = up(directory)
    service.argv += ["--kafka", "127.0.0.1:0"]
    try:
        yield service, (await service.start())["kafka"]
    finally:
        service.cleanup()


def test_librdkafka_with_the_consumer_protocol(older):
    service, address = older
    assert "API version not supported" in first_error(consumer_of(address, "g"), "orders").str()
    assert "group.protocol=consumer needs feature level 3" in service.log


def test_librdkafka_with_a_share_group(older):
    service, address = older
    consumer = ShareConsumer({"bootstrap.servers": address, "group.id": "g", "log_level": 0})
    consumer.subscribe(["orders"])
    with pytest.raises(KafkaException, match="API version not supported"), consumer:
        consumer.poll(TIMEOUT_S)
    assert "share groups need feature level 4" in service.log


def test_librdkafka_with_transactions(older):
    service, address = older
    producer = Producer({"bootstrap.servers": address, "transactional.id": "t", "log_level": 0})
    with pytest.raises(KafkaException, match="woodpecker cluster upgrade") as raised:
        producer.init_transactions(TIMEOUT_S)
    assert raised.value.args[0].fatal()
    assert "for transactional id 't'" in service.log


@pytest.mark.slow
async def test_java(older):
    jars = await kafka_jars(CACHE)
    argv = [*JAVA, "-cp", f"{jars}/*", HERE / "Unsupported.java", older[1]]
    consumer, share, transactions = await asyncio.to_thread(lines_of, argv)
    assert "does not support the new CONSUMER group protocol" in consumer
    assert "does not support the share group protocol" in share
    assert "TransactionalIdAuthorizationException" in transactions
