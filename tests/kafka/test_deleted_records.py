"""Deleted records leave a real server's log with one partition, and all others stay."""

import asyncio
import os
import re
import signal
from contextlib import closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.integration.streaming_kit import payloads, run
from tests.kafka.conftest import up_for_kafka

from woodpecker.app.streaming import connect

TIMEOUT_S = 60
QUICK = (
    "archive_dead_age_ms=4000,archive_interval_ms=200,archive_min_age_ms=0,"
    "free_interval_ms=200,free_patience_ms=0"
)


class Transactions:
    """A producer of numbered messages, which adds those that it commits to ``committed``."""

    def __init__(self, server, name, committed):
        self._producer = Producer({"bootstrap.servers": server.kafka, "transactional.id": name})
        self._producer.list_topics("t", TIMEOUT_S)
        self._producer.init_transactions(TIMEOUT_S)
        self._committed, self._sent = committed, []

    def send(self, *numbers):
        if not self._sent:
            self._producer.begin_transaction()
        for number in numbers:
            self._producer.produce(
                "t", b"<message %d>" % number, on_delivery=lambda _, one: self._sent.append(one)
            )
        assert self._producer.flush(TIMEOUT_S) == 0
        return self

    def commit(self):
        self._producer.commit_transaction(TIMEOUT_S)
        self._committed.update((one.offset(), one.value()) for one in self._sent)
        self._sent.clear()

    def abort(self):
        self._producer.abort_transaction(TIMEOUT_S)
        self._sent.clear()


def stored(store, part=""):
    found = set()
    for directory, _, names in os.walk(store):
        for path in (Path(directory, name) for name in names):
            if part in str(path.relative_to(store)):
                with suppress(FileNotFoundError):
                    found.update(map(int, re.findall(rb"<message (\d+)>", path.read_bytes())))
    return found


async def until(condition):
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(0.3)


async def check(server, topic, expected):
    options = {"group.id": "g", "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    with closing(Consumer({"bootstrap.servers": server.kafka} | options)) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        found = []
        while not (message := consumer.poll(TIMEOUT_S)).error():
            found.append((message.offset(), message.value()))
        assert message.error().code() == KafkaError._PARTITION_EOF
    assert found == expected
    async with connect(server.address) as client:
        assert await payloads(await client.open_channel(topic)) == [value for _, value in expected]


@pytest.mark.slow
async def test_transactions_across_a_partial_archive_survive_a_kill_and_a_restore(tmp_path):
    server, store, committed = up_for_kafka(tmp_path, QUICK), tmp_path / "store", {}
    backup = str(tmp_path / "backup")
    try:
        await server.start()
        run(store, "channel", "create", "t")
        first, second = (Transactions(server, name, committed) for name in "ab")
        first.send(0, 1, 2).commit()
        second.send(3).abort()
        first.send(4)
        second.send(5)
        admin = AdminClient({"bootstrap.servers": server.kafka})
        (deletion,) = admin.delete_records([TopicPartition("t", 0, 1)]).values()
        assert deletion.result(TIMEOUT_S).low_watermark == 1
        del committed[0]
        # The segment is closed by now, so both open transactions cross its end.
        await until(lambda: 2 in stored(store, "archive"))
        first.send(6).commit()
        second.send(7).abort()
        await until(lambda: 4 in stored(store, "archive"))
        await server.end(signal.SIGKILL)
        await server.start()
        await until(lambda: 0 not in stored(store))
        first.send(8).commit()
        expected = sorted(committed.items())
        await check(server, "t", expected)
        assert stored(store, "archive") == {1, 2, 4}
        run(store, "backup", backup)
        await server.end(signal.SIGKILL)
        store.rename(tmp_path / "lost")
        run(store, "restore", backup)
        await server.start()
        await check(server, "t", expected)
        run(store, "restore", backup, "--channel", "t=copy")
        await check(server, "copy", expected)
    finally:
        server.cleanup()
