"""The clients that keep running while members come and go."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter

from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from tests.faults.partial.load import CALL_S, ORDERS, Load

# This is enough for automatic splits, and keeps every log busy.
MESSAGES_PER_S = 120
# One idempotent producer has only five requests in flight, so some logs would wait for it.
PRODUCERS = 4
SEND_PACE_S, JOB_PACE_S = 0.02, 0.2


class EvenLoad(Load):
    """Sends the same to each partition, so a member's load is the number that it leads."""

    partitions = 24
    transaction_pace_s = 1.0

    def partitions_by_port(self):
        """Count the partitions of each broker. Nothing is counted if the connection breaks."""
        try:
            found = AdminClient(self._options).list_topics(ORDERS, timeout=CALL_S)
        except KafkaException as error:
            # A member may turn clients away, and the fixed address does not check its readiness.
            if error.args[0].code() != KafkaError._TRANSPORT:
                raise
            return Counter()
        leaders = (one.leader for one in found.topics[ORDERS].partitions.values())
        return Counter(found.brokers[one].port for one in leaders if one in found.brokers)

    def verify(self):
        counts = super().verify()
        for seen in self._seen:
            rows = list(seen.copy().values())
            assert sorted(rows, key=lambda row: row[0]) == sorted(rows), "a group read out of order"
        return counts

    def _produce(self):
        options = self._options | {"enable.idempotence": True}
        producers, began = [Producer(options) for _ in range(PRODUCERS)], time.monotonic()
        while not self._ending.wait(SEND_PACE_S):
            while len(self._sent_at) < MESSAGES_PER_S * (time.monotonic() - began):
                self._send(producers[len(self._sent_at) % PRODUCERS])
            for producer in producers:
                producer.poll(0)
        for producer in producers:
            producer.flush(CALL_S)


class Queue:
    """A native producer of jobs, and a worker.

    Attributes:
        pause: the longest time in seconds from sending a job to its first delivery.
    """

    def __init__(self, channel):
        self.pause = 0.0
        self._channel = channel
        self._sent_at = []
        self._offsets = {}

    async def produce(self):
        async with self._channel.producer() as producer:
            for number in itertools.count():
                self._sent_at.append(time.monotonic())
                await producer.send(b"%d" % number, key=b"%d" % number)
                await asyncio.sleep(JOB_PACE_S)

    async def work(self):
        async with self._channel.subscribe("workers", shared=True) as jobs:
            await jobs.run(self._note)

    async def _note(self, message):
        number = int(message.payload)
        # A queue may deliver a job again, but only from the same offset.
        if number not in self._offsets:
            self.pause = max(self.pause, time.monotonic() - self._sent_at[number])
        self._offsets.setdefault(number, set()).add((message.partition_number, message.offset))

    def is_behind(self, moment):
        due = range(sum(at <= moment for at in self._sent_at) + 1)
        return not all(number in self._offsets for number in due)

    def verify(self):
        last = {}
        for number, found in sorted(self._offsets.items()):
            assert len(found) == 1, f"job {number} is stored twice: {found}"
            [(partition, offset)] = found
            assert offset > last.get(partition, -1), f"job {number} is out of order"
            last[partition] = offset
        return len(self._offsets)
