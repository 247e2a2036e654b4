"""A real consumer that outlives its topic does not commit its position to the next one [C643]."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

WAIT_S = 60


def test_librdkafka_skips_no_message_of_a_recreated_topic(woodpecker_kafka):
    servers = {"bootstrap.servers": woodpecker_kafka.bootstrap_servers, "log_level": 0}
    group = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    group |= {"fetch.wait.max.ms": 50, "retry.backoff.ms": 10}
    admin = AdminClient(servers)

    def create_with(value):
        admin.create_topics([NewTopic("t", 1)])["t"].result(WAIT_S)
        producer = Producer(servers)
        producer.produce("t", value)
        assert producer.flush(WAIT_S) == 0

    create_with(b"old")
    with closing(Consumer(servers | group)) as survivor:
        survivor.subscribe(["t"])
        message = survivor.poll(WAIT_S)
        survivor.commit(message, asynchronous=False)
        admin.delete_topics(["t"])["t"].result(WAIT_S)
        create_with(b"new")
        with pytest.raises(KafkaException) as refused:
            survivor.commit(message, asynchronous=False)
        assert refused.value.args[0].code() == KafkaError.UNKNOWN_TOPIC_OR_PART
    with closing(Consumer(servers | group)) as successor:
        successor.subscribe(["t"])
        message = successor.poll(WAIT_S)
        assert message.value() == b"new"
        successor.commit(message, asynchronous=False)
        assert successor.committed([TopicPartition("t", 0)], WAIT_S)[0].offset == 1
