"""Compaction in a real process, through librdkafka, the command line and the blocking API."""

import json
import time

import pytest_asyncio
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from tests.integration.streaming_kit import run, up

from woodpecker.blocking.streaming import connect

TIMEOUT_S = 60
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
QUICK = "WOODPECKER_TEST_SETTINGS=archive_interval_ms=100,archive_min_age_ms=0"


@pytest_asyncio.fixture
async def server(tmp_path):
    service = up(tmp_path)
    service.argv = ["env", QUICK, *service.argv, "--kafka", "127.0.0.1:0"]
    try:
        address = (await service.start())["kafka"]
        yield tmp_path / "store", service.address, {"bootstrap.servers": address}
    finally:
        service.cleanup()


def produce(options, pairs, codec="none"):
    """Send the pairs as one batch, and return the error of each."""
    errors = []
    producer = Producer(
        options | {"compression.type": codec, "enable.idempotence": True, "linger.ms": 1000}
    )
    producer.list_topics("users", TIMEOUT_S)
    for key, value in pairs:
        producer.produce("users", value, key, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    return errors


def consume(options):
    consumer = Consumer(
        options
        | {"group.id": "g", "check.crcs": True, "enable.partition.eof": True}
        | {"fetch.wait.max.ms": 10}
    )
    try:
        consumer.assign([TopicPartition("users", 0, 0)])
        found = []
        while not (message := consumer.poll(TIMEOUT_S)).error():
            found.append((message.offset(), message.key(), message.value()))
        assert message.error().code() == KafkaError._PARTITION_EOF
        return found
    finally:
        consumer.close()


def await_messages(channel, expected):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        found = [
            (one.offset, one.key, None if one.is_tombstone else one.payload)
            for one in channel.consume(end="tail")
        ]
        if found == expected:
            return
        assert time.monotonic() < deadline, found
        time.sleep(0.05)


def test_both_kinds_of_consumers_read_the_newest_value_of_each_key(server):
    store, address, options = server
    run(store, "channel", "create", "users", "--compact", "--min-cleanable-dirty-ratio", "0")
    assert produce(options, [(None, b"v")])[0].code() == KafkaError.INVALID_RECORD
    sent = []
    for codec in CODECS:
        pairs = [(f"{codec}-{at * at % 7}".encode(), b"%d" % at * 100) for at in range(20)]
        assert not any(produce(options, pairs, codec))
        sent += pairs
    assert not any(produce(options, [(b"gzip-0", None)]))
    run(store, "produce", "users", "--delete", "-m", "lz4-1")
    with connect(address) as client:
        channel = client.open_channel("users")
        with channel.producer() as producer:
            producer.delete("zstd-2")
        sent += [(b"gzip-0", None), (b"lz4-1", None), (b"zstd-2", None)]
        newest = sorted({key: (at, key, value) for at, (key, value) in enumerate(sent)}.values())
        await_messages(channel, newest)
        assert consume(options) == newest

        words = ["--compact", "--delete-retention-ms", "0", "--retention-bytes", "10GB", "--yes"]
        altered = json.loads(run(store, "--output", "json", "channel", "alter", "users", *words))
        assert (altered["retention_bytes"], altered["compaction"]["min_dirty_ratio"]) == (10**10, 0)
        # The last message stays, although it is a tombstone.
        values = [one for one in newest if one[2] is not None] + newest[-1:]
        await_messages(channel, values)
        assert consume(options) == values

        run(store, "channel", "alter", "users", "--no-compact", "--retention-bytes", "0")
        channel = client.open_channel("users")
        assert (channel.compaction, channel.retention_bytes) == (None, None)
