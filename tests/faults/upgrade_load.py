"""Loads that run through a rolling upgrade, and remember what must be there afterwards."""

from __future__ import annotations

import asyncio
import threading

from confluent_kafka import KafkaException, Producer

TOPIC, PARTITIONS = "orders", 3
TIMEOUT_S = 120


class Transactions:
    """Each transaction writes its number to every partition. Every fourth one is aborted."""

    def __init__(self, brokers):
        self.committed: list[int] = []
        self.aborted: list[int] = []
        self._producer = Producer({"bootstrap.servers": brokers, "transactional.id": "shop"})
        self._stopping = threading.Event()
        self.task = asyncio.ensure_future(asyncio.to_thread(self._run))

    def stop(self):
        self._stopping.set()

    def commit(self, number):
        """Run one transaction that is meant to commit, and return whether it did."""
        self._write(number)
        try:
            _retried(self._producer.commit_transaction)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self._abort(number)
            return False
        self.committed.append(number)
        return True

    def _run(self):
        _retried(self._producer.init_transactions)
        number = 0
        while not self._stopping.wait(0.05):
            number += 1
            if number % 4:
                self.commit(number)
            else:
                self._write(number)
                self._producer.flush(TIMEOUT_S)
                self._abort(number)

    def _write(self, number):
        self._producer.begin_transaction()
        for partition in range(PARTITIONS):
            self._producer.produce(TOPIC, b"%d %d" % (partition, number), partition=partition)

    def _abort(self, number):
        _retried(self._producer.abort_transaction)
        self.aborted.append(number)


def _retried(call, tries=4):
    for left in reversed(range(tries)):
        try:
            return call(TIMEOUT_S / tries)
        except KafkaException as error:
            if not left or not error.args[0].retriable():
                raise
    return None


def by_partition(payloads):
    """Return the numbers of the transactions in each partition, in the order of ``payloads``."""
    found = [[] for _ in range(PARTITIONS)]
    for payload in payloads:
        partition, number = map(int, bytes(payload).split())
        found[partition].append(number)
    return found


class Reader:
    """Reads a subscription or a queue through one handle, and acknowledges every message."""

    def __init__(self, channel, name, **options):
        self.received: list[bytes] = []
        self._opening = channel.subscribe(name, start="earliest", **options)
        self.task = asyncio.ensure_future(self._run())

    def has(self, number):
        return all(number in numbers for numbers in by_partition(self.received))

    async def close(self):
        self.task.cancel()
        await asyncio.wait([self.task])
        assert self.task.cancelled(), self.task.exception()

    async def _run(self):
        async with self._opening as subscription:
            async for message in subscription:
                await subscription.ack(message)
                self.received.append(bytes(message.payload))


async def until(condition, *loads):
    """Wait for the condition, and fail at once if one of the loads has ended."""
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            for load in loads:
                assert not load.task.done(), load.task.exception()
            await asyncio.sleep(0.05)
