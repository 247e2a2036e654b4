"""A real consumer that commits after each message keeps its partitions on a distant bucket."""

import asyncio
import time

import pytest
from benchmarks.round_trips.loads import PARTITIONS, Loads
from benchmarks.round_trips.services import distant_service
from confluent_kafka import TopicPartition

from woodpecker.bench.servers import started

RATE, SECONDS = 100, 300


def consume_and_commit(address):
    loads, changes, errors, received = Loads(address, SECONDS), [], [], 0
    settings = {"auto.offset.reset": "earliest", "on_commit": lambda error, _: errors.append(error)}
    producer = loads.producer()
    with loads.consumer(settings) as consumer:
        consumer.subscribe(
            ["other"],
            on_assign=lambda *_: changes.append("assigned"),
            on_revoke=lambda *_: changes.append("revoked"),
            on_lost=lambda *_: changes.append("lost"),
        )
        while not changes:
            consumer.poll(0.1)

        def handle(timeout_s):
            nonlocal received
            if (message := consumer.poll(timeout_s)) is not None:
                assert not message.error()
                consumer.commit(message, asynchronous=True)
                received += 1
            assert changes == ["assigned"], f"after {received} messages"

        begin = time.monotonic()
        for number in range(RATE * SECONDS):
            while (left_s := begin + number / RATE - time.monotonic()) > 0:
                handle(max(left_s, 0.001))
            producer.produce("other", b"x" * 100, partition=number % PARTITIONS["other"])
            producer.poll(0)
        producer.flush()
        while len(errors) < RATE * SECONDS:
            handle(0.1)
        assert not any([*errors, *loads.errors])
        partitions = [TopicPartition("other", index) for index in range(PARTITIONS["other"])]
        assert (
            sum(one.offset for one in consumer.committed(partitions)) == received == RATE * SECONDS
        )


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 240)
async def test_a_consumer_that_commits_after_each_message_keeps_its_partitions():
    async with started("seaweed") as place, distant_service(place.store) as service:
        await asyncio.to_thread(consume_and_commit, service.address)
