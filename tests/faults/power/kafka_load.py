"""Kafka applications that run until they are killed, and the check of what they were promised.

Run it as ``kafka_load HISTORY``, after ``create_topics``. The rows are as in ``log_load.py``.
"""

from __future__ import annotations

import itertools
import os
import random
import sys
import threading
import time
import traceback
from collections import Counter
from contextlib import closing

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from tests.faults.power.disk import PATIENCE_S
from tests.faults.power.history import History, expect_between, expect_none

PROGRESS = ("record", "committed", "aborted", "offset", "deleted topic")
OPTIONS = {"bootstrap.servers": "127.0.0.1:9092", "reconnect.backoff.max.ms": 300, "log_level": 0}
COMPACTED = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"}
TOPICS = {"orders": {}, "payments": {}, "state": COMPACTED}
PARTITIONS, NAME_BYTES = 3, 12


def new_name():
    return os.urandom(NAME_BYTES // 2).hex()


def value_of(name):
    return name.encode() + os.urandom(random.choice((10, 700, 12_000)))


def consumer_of(group, **options):
    return Consumer(OPTIONS | {"group.id": group, "enable.auto.commit": False} | options)


def transactional_producer():
    """Return the one transactional producer, which aborts what its predecessor has left open."""
    producer = Producer(OPTIONS | {"transactional.id": "payer"})
    producer.init_transactions(PATIENCE_S)
    return producer


def create_topics(history, topics=TOPICS):
    admin = AdminClient(OPTIONS)
    wanted = [NewTopic(name, PARTITIONS, 1, config=config) for name, config in topics.items()]
    for name, created in admin.create_topics(wanted, request_timeout=PATIENCE_S).items():
        created.result()
        history.note("topic", name)


def send(history, producer, topic):
    name, key = new_name(), f"key-{random.randrange(10)}"

    def note(error, record):
        if error is None:
            history.note("record", topic, record.partition(), record.offset(), name, key)

    producer.produce(topic, value_of(name), key, on_delivery=note)


def produce(history):
    idempotent = Producer(OPTIONS | {"enable.idempotence": True})
    plain = Producer(OPTIONS | {"acks": 1})
    while True:
        for producer, topic in ((idempotent, "orders"), (idempotent, "state"), (plain, "orders")):
            send(history, producer, topic)
            producer.poll(0.02)
        time.sleep(0.02)


def transact(history):
    """Each transaction writes its number to every partition, and commits it as an offset."""
    producer, group = transactional_producer(), consumer_of("payers").consumer_group_metadata()
    for number in itertools.count(history.highest("committed?") + 1):
        history.note("committed?", number)
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce("payments", value_of(f"{number:0{NAME_BYTES}}"), partition=partition)
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, number)], group)
        producer.flush()
        if number % 4:
            producer.commit_transaction()
            history.note("committed", number)
        else:
            producer.abort_transaction()
            history.note("aborted", number)
        time.sleep(0.03)


def commit_offsets(history):
    consumer = consumer_of("counters")
    for number in itertools.count(history.highest("offset?") + 1):
        history.note("offset?", number)
        (done,) = consumer.commit(offsets=[TopicPartition("orders", 0, number)], asynchronous=False)
        if done.error is None:
            history.note("offset", number)
        time.sleep(0.05)


def create_and_delete(history):
    admin, producer = AdminClient(OPTIONS), Producer(OPTIONS)
    while True:
        deleted, kept = new_name(), new_name()
        try:
            create_topics(history, {deleted: {}, kept: {}})
            send(history, producer, kept)
            producer.flush()
            history.note("deleted topic?", deleted)
            admin.delete_topics([deleted], request_timeout=PATIENCE_S)[deleted].result()
            history.note("deleted topic", deleted)
        except KafkaException as error:
            # The outcome is unknown, as it is for a request that the cut interrupts.
            if error.args[0].code() != KafkaError.REQUEST_TIMED_OUT:
                raise
        time.sleep(1)


def read_all(consumer, topics):
    """Return the name and the key of each committed record, by topic, partition and offset."""
    unread, found = set(itertools.product(topics, range(PARTITIONS))), {}
    consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in unread])
    while unread:
        record = consumer.poll(PATIENCE_S)
        assert record is not None, f"{unread} cannot be read to the end"
        place = record.topic(), record.partition()
        if record.error() is None:
            key = (record.key() or b"").decode()
            found[*place, record.offset()] = record.value()[:NAME_BYTES].decode(), key
        else:
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            unread.discard(place)
    return found


def committed_offset(group):
    with closing(consumer_of(group)) as consumer:
        return max(0, consumer.committed([TopicPartition("orders", 0)], PATIENCE_S)[0].offset)


def check(history):
    """Compare the topics and the groups with the history. Raises: Lost."""
    transactional_producer()
    kept = history.values("topic") - history.values("deleted topic?")
    options = {"enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 20}
    with closing(consumer_of("check", **options)) as consumer:
        present = set(consumer.list_topics(timeout=PATIENCE_S).topics)
        expect_none(kept - present, "topics that are gone")
        expect_none(history.values("deleted topic") & present, "deleted topics that are back")
        found = read_all(consumer, kept)
    newest = {key: offset for (topic, _, offset), (_, key) in found.items() if topic == "state"}
    lost = [
        (topic, partition, offset)
        for topic, partition, offset, name, key in history.rows("record")
        if found.get((topic, partition, offset)) != (name, key)
        and not (topic == "state" and newest.get(key, -1) > offset)
    ]
    expect_none(lost, "lost records")
    parts = Counter(int(name) for (topic, *_), (name, _) in found.items() if topic == "payments")
    visible = set(parts) | history.values("committed")
    expect_none([one for one in visible if parts[one] != PARTITIONS], "incomplete transactions")
    expect_none(visible & history.values("aborted"), "aborted transactions that are visible")
    last = max(visible, default=0)
    expect_between(last, committed_offset("payers"), last, "the offset of the transactions")
    least, most = history.highest("offset"), history.highest("offset?")
    expect_between(least, committed_offset("counters"), most, "the offset of the group")


def _end_with_the_thread(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = _end_with_the_thread
    for application in (produce, transact, commit_offsets, create_and_delete):
        threading.Thread(target=application, args=[History(sys.argv[1])]).start()
