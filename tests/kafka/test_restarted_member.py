"""librdkafka's transactional producers resume after each restart of the only member.

Run it with ``-s`` to see how long they take.
"""

import asyncio
import itertools
import signal
import threading
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from tests.kafka.conftest import up_for_kafka

pytestmark = pytest.mark.slow

RESTARTS, PRODUCERS, PATIENCE_S = 10, 6, 60
# After this long, librdkafka has forgotten its earlier attempts to reconnect.
CALM_S = 11


class Transacting(threading.Thread):
    def __init__(self, broker, name, stop):
        # A stalled call never returns, and must not keep the tests from ending.
        super().__init__(name=name, daemon=True)
        self._broker, self._stopping = broker, stop
        self.commits = []  # when each transaction began and ended

    def run(self):
        options = {"bootstrap.servers": self._broker, "log_level": 0}
        producer = Producer(options | {"transactional.id": self.name})
        with closing(Consumer({"group.id": self.name, "log_level": 0})) as group:
            membership = group.consumer_group_metadata()
        producer.init_transactions(PATIENCE_S)
        for offset in itertools.count():
            began = time.monotonic()
            try:
                producer.begin_transaction()
                producer.produce("t", b"x", partition=0)
                producer.flush()
                producer.send_offsets_to_transaction([TopicPartition("t", 0, offset)], membership)
                producer.commit_transaction()
                self.commits.append((began, time.monotonic()))
            except KafkaException:
                producer.abort_transaction()
            if self._stopping.wait(0.2):
                return

    async def seconds_to_commit(self, since):
        """Wait for a whole new transaction, because an older one may have sent its offsets already."""
        while not (ends := [ended for began, ended in self.commits if began > since]):
            assert time.monotonic() < since + PATIENCE_S, f"{self.name} has not resumed"
            await asyncio.sleep(0.1)
        return ends[0] - since


async def until_ready(member):
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                return await member.page("/readyz")
            except OSError:
                await asyncio.sleep(0.05)


@pytest.mark.timeout(900)
async def test_every_producer_resumes_after_each_of_ten_restarts(tmp_path):
    member, stop = up_for_kafka(tmp_path), threading.Event()
    member.argv += ["--advertise", "127.0.0.1", "--name", "a"]
    producers = [Transacting(member.kafka, f"shop-{n}", stop) for n in range(PRODUCERS)]
    try:
        await member.start()
        for one in producers:
            one.start()
            await one.seconds_to_commit(time.monotonic())
        for how in [signal.SIGTERM, signal.SIGKILL] * (RESTARTS // 2):
            await asyncio.sleep(CALM_S)
            await member.end(how)
            await member.start()
            await until_ready(member)
            ready = time.monotonic()
            seconds = max([await one.seconds_to_commit(ready) for one in producers])
            print(f"{how.name}: all have resumed {seconds:.1f} s after the member was ready")  # noqa: T201
    finally:
        stop.set()
        for one in filter(Transacting.is_alive, producers):
            await asyncio.to_thread(one.join, 5)
        member.cleanup()
