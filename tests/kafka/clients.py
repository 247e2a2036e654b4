"""Programs as users write them, with two more client libraries. Each gives what it saw."""

import asyncio

import kafka
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient
from tests.kafka import librdkafka
from tests.kafka.librdkafka import NOW_MS, TIMEOUT_S


def aiokafka_life(address, topic):
    """The asyncio client: topics that make themselves, groups, places."""
    return asyncio.run(_aiokafka_life(address, topic))


async def _aiokafka_life(address, topic):
    told = []
    producer = AIOKafkaProducer(
        bootstrap_servers=address, enable_idempotence=True, compression_type="gzip", linger_ms=20
    )
    options = {"bootstrap_servers": address, "group_id": topic, "auto_offset_reset": "earliest"}
    async with producer:
        sent = [
            await producer.send(
                topic, b"%d" % n, key=b"k", timestamp_ms=NOW_MS + n, headers=[("h", b"x")]
            )
            for n in range(50)
        ]
        answers = [await one for one in sent]
        told += [(one.partition, one.offset, one.timestamp, one.timestamp_type) for one in answers]
    async with AIOKafkaConsumer(topic, enable_auto_commit=False, **options) as consumer:
        messages = [await consumer.getone() for _ in range(50)]
        told += [(one.offset, one.key, one.value, one.timestamp, one.headers) for one in messages]
        place = TopicPartition(topic, 0)
        await consumer.commit({place: (25, "half")})
        told.append(await consumer.committed(place))
        told.append(await consumer.end_offsets([place]))
        told.append(await consumer.offsets_for_times({place: NOW_MS + 10}))
        told.append(await consumer.offsets_for_times({place: NOW_MS + 1000}))
    async with AIOKafkaConsumer(topic, **options) as consumer:
        told.append((await consumer.getone()).offset)
    admin = AIOKafkaAdminClient(bootstrap_servers=address)
    await admin.start()
    told.append([one for one in await admin.list_consumer_groups() if one[0] == topic])
    await admin.close()
    return told


def kafka_python_life(address, topic):
    """The oldest Python client."""
    producer = kafka.KafkaProducer(bootstrap_servers=address, linger_ms=20)
    sent = [producer.send(topic, b"%d" % n, timestamp_ms=NOW_MS + n) for n in range(50)]
    told = [
        (one.partition, one.offset, one.timestamp) for one in (each.get(TIMEOUT_S) for each in sent)
    ]
    producer.close()
    options = {
        "bootstrap_servers": address,
        "group_id": topic,
        "consumer_timeout_ms": TIMEOUT_S * 1000,
    }
    consumer = kafka.KafkaConsumer(topic, auto_offset_reset="earliest", **options)
    messages = [next(consumer) for _ in range(50)]
    told += [(one.offset, one.value, one.timestamp) for one in messages]
    consumer.commit()
    place = kafka.TopicPartition(topic, 0)
    told += [
        consumer.committed(place),
        consumer.beginning_offsets([place]),
        consumer.end_offsets([place]),
    ]
    consumer.close()
    return told


PROGRAMS = (
    *librdkafka.PROGRAMS,
    librdkafka.confluent_groups,
    aiokafka_life,
    kafka_python_life,
)
