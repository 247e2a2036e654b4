"""A Kafka client for the tests of the manual and of deploy/."""

import time

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

PATIENCE_S = 90


def produce_and_consume(settings, topic):
    """Send a message to each of three partitions, and read all of them in a consumer group."""
    admin, producer = AdminClient(settings), Producer(settings | {"enable.idempotence": True})
    until = time.monotonic() + PATIENCE_S
    # A new cluster refuses topics until its first logs have leaders.
    while topic not in admin.list_topics(timeout=PATIENCE_S).topics:
        error = admin.create_topics([NewTopic(topic, 3)])[topic].exception()
        assert time.monotonic() < until, error
        time.sleep(0.1)
    for index in range(3):
        producer.produce(topic, b"%d" % index, partition=index)
    assert producer.flush(PATIENCE_S) == 0
    consume(settings, topic, group=topic)


def consume(settings, topic, *, group):
    """Read the messages of ``produce_and_consume`` in a new consumer group."""
    until = time.monotonic() + PATIENCE_S
    consumer = Consumer(settings | {"group.id": group, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        values = set()
        while len(values) < 3:
            assert time.monotonic() < until, values
            message = consumer.poll(0.1)
            if message is not None and not message.error():
                values.add(message.value())
    finally:
        consumer.close()
    assert values == {b"0", b"1", b"2"}
