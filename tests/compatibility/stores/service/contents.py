"""Reads a running service as its users do, through the command line and a Kafka client.

Nothing here depends on the layout of the package, so every version can be read with it.
"""

import hashlib
import json

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from tests.integration.cluster_kit import quick_command

TIMEOUT_S = 60
GROUPS = ("billing", "shop.mailer")


def login(address, credential):
    """The options of a Kafka client for the line that ``user add`` printed."""
    user, _, key = credential.partition(":")
    return {
        "bootstrap.servers": address,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": key,
    }


def ask(store, *words):
    """The JSON document of a command."""
    return json.loads(quick_command("--store", str(store), "--output", "json", *words))


def contents_of(store, options):
    """The channels, subscriptions, users and quotas, every record and every committed offset."""
    commands = ["channel list", "subscription list shop.events", "user list", "quota list"]
    found = {line: ask(store, *line.split()) for line in commands}
    for subscription in found["subscription list shop.events"]:
        # The age of a backlog depends on the day of the test.
        del subscription["lag"]["seconds"]
    consumer = Consumer(options | {"group.id": "reader", "enable.partition.eof": True})
    try:
        topics = consumer.list_topics(timeout=TIMEOUT_S).topics
        partitions = sorted((name, index) for name in topics for index in topics[name].partitions)
        found["records"] = _records(consumer, partitions)
    finally:
        consumer.close()
    found["groups"] = {group: _committed(options, group, partitions) for group in GROUPS}
    return found


def _records(consumer, partitions):
    consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in partitions])
    records = {partition: [] for partition in partitions}
    unfinished = set(partitions)
    while unfinished:
        message = consumer.poll(TIMEOUT_S)
        assert message is not None, f"no end of {unfinished}"
        partition = message.topic(), message.partition()
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            unfinished.discard(partition)
            continue
        fields = message.key(), message.value(), message.headers(), message.timestamp()
        records[partition].append((message.offset(), *fields))
    return {
        f"{topic}/{index}": {
            "first": found[0][0] if found else None,
            "count": len(found),
            "sha256": hashlib.sha256(repr(found).encode()).hexdigest(),
        }
        for (topic, index), found in records.items()
    }


def _committed(options, group, partitions):
    consumer = Consumer(options | {"group.id": group})
    try:
        found = consumer.committed([TopicPartition(*one) for one in partitions], TIMEOUT_S)
    finally:
        consumer.close()
    return {f"{one.topic}/{one.partition}": one.offset for one in found if one.offset >= 0}
