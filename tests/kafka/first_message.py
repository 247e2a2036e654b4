"""What a typical test does with each of Python's Kafka clients: send a record, and read it in a group.

Each function takes the broker's address and the name of a new topic, which also names the group. It
returns the seconds from the consumer's creation to its first message. All settings are the client's
defaults.
"""

import asyncio
import time
from collections.abc import Callable

from woodpecker.bench.peers.base import client_library
from woodpecker.errors import Unavailable

VALUE = b"paid"
TIMEOUT_S = 60


def with_confluent_kafka(servers: str, topic: str) -> float:
    """Use confluent-kafka, which wraps librdkafka."""
    library = client_library("confluent_kafka", "confluent-kafka")
    producer = library.Producer({"bootstrap.servers": servers})
    producer.produce(topic, VALUE)
    producer.flush(TIMEOUT_S)
    began = time.perf_counter()
    settings = {"bootstrap.servers": servers, "group.id": topic, "auto.offset.reset": "earliest"}
    consumer = library.Consumer(settings)
    try:
        consumer.subscribe([topic])
        message = consumer.poll(TIMEOUT_S)
        return _seconds_since(began, None if message is None else message.value())
    finally:
        consumer.close()


def with_kafka_python(servers: str, topic: str) -> float:
    """Use kafka-python."""
    library = client_library("kafka", "kafka-python")
    producer = library.KafkaProducer(bootstrap_servers=servers)
    try:
        producer.send(topic, VALUE).get(TIMEOUT_S)
    finally:
        producer.close()
    began = time.perf_counter()
    consumer = library.KafkaConsumer(
        topic, bootstrap_servers=servers, group_id=topic, auto_offset_reset="earliest",
        consumer_timeout_ms=1000 * TIMEOUT_S,
    )  # fmt: skip
    try:
        return _seconds_since(began, next((message.value for message in consumer), None))
    finally:
        consumer.close()


def with_aiokafka(servers: str, topic: str) -> float:
    """Use aiokafka, in an event loop of its own."""
    library = client_library("aiokafka", "aiokafka")

    async def run() -> float:
        async with library.AIOKafkaProducer(bootstrap_servers=servers) as producer:
            await producer.send_and_wait(topic, VALUE)
        began = time.perf_counter()
        async with library.AIOKafkaConsumer(
            topic, bootstrap_servers=servers, group_id=topic, auto_offset_reset="earliest"
        ) as consumer:
            message = await asyncio.wait_for(consumer.getone(), TIMEOUT_S)
            return _seconds_since(began, message.value)

    return asyncio.run(run())


def _seconds_since(began: float, value: object) -> float:
    if value != VALUE:
        raise Unavailable(f"the group has read {value!r} instead of {VALUE!r}")
    return time.perf_counter() - began


CLIENTS: dict[str, Callable[[str, str], float]] = {
    "confluent-kafka": with_confluent_kafka,
    "kafka-python": with_kafka_python,
    "aiokafka": with_aiokafka,
}
