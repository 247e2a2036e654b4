"""A workload of real Kafka clients for the fault runs."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Sequence
from typing import Any

from woodpecker.app.streaming import connect
from woodpecker.testing.internal.rig.report import Report

PACE_S = 0.1
FLUSH_S = 150.0
DRAINED_S = 90.0
LIFE = 2_000  # messages of one life of the member
COMMIT_EVERY = 40


class KafkaLoad:
    """Runs an idempotent producer and a consumer group on one channel, and checks the result.

    The group's only member commits offsets, and repeatedly leaves and rejoins.

    Args:
        brokers: the nodes' addresses for Kafka clients.
        addresses: the addresses of the streaming service.
        name: the name of the channel.
    """

    def __init__(self, brokers: Sequence[str], addresses: Sequence[str], name: str) -> None:
        self.name = name
        self.acked: list[tuple[int, bytes]] = []  # by offset, as they were told
        self.failed: list[str] = []
        self.seen: set[bytes] = set()
        self._options = {"bootstrap.servers": ",".join(brokers)}
        self._addresses = addresses
        self._is_ending = threading.Event()
        self._is_over = threading.Event()
        self._sender = threading.Thread(target=self._send, daemon=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._sender.start()
        self._reader.start()

    def end(self) -> None:
        """The producer gets everything through; blocks."""
        self._is_ending.set()
        self._sender.join()

    async def judge(self, report: Report) -> None:
        """Each message is there once, in order, at the offset that was told; the group got all."""
        kept: list[bytes] = []
        async with connect(self._addresses) as client:
            channel = await client.open_channel(self.name)
            async for batch in channel.consume_batches(end="tail"):
                kept += [message.payload for message in batch]
        mine = [payload for payload in kept if payload.startswith(b"k-")]
        if mine != [payload for _, payload in self.acked] or self.failed:
            text = f"{len(mine)} of {len(self.acked)} Kafka messages are kept; failed: {self.failed[:3]}"
            report.fail("loss", f"{self.name}: {text}")
        wrong = [one for one in self.acked if kept[one[0] : one[0] + 1] != [one[1]]]
        if wrong:
            report.fail("offsets", f"{self.name}: {wrong[:3]} are not at their offsets")
        report.counts["Kafka messages acknowledged"] += len(self.acked)
        until_s = time.monotonic() + DRAINED_S
        # The relays between the nodes run in this event loop: it must not stand still.
        while set(kept) - self.seen and time.monotonic() < until_s:
            await asyncio.to_thread(self._reader.join, 0.5)
        if left := set(kept) - self.seen:
            text = f"{self.name}: the Kafka group has not read {len(left)} messages"
            report.fail("delivery", text)
        self._is_over.set()
        await asyncio.to_thread(self._reader.join)

    def _send(self) -> None:
        from confluent_kafka import Producer

        options = {"enable.idempotence": True, "message.timeout.ms": 600_000, "linger.ms": 0}
        producer = Producer(self._options | options)

        def told(error: Any, message: Any) -> None:
            if error is None:
                self.acked.append((message.offset(), message.value()))
            else:
                self.failed.append(str(error))

        number = 0
        while not self._is_ending.is_set():
            producer.produce(self.name, b"k-%d" % number, partition=0, on_delivery=told)
            producer.poll(0)
            number += 1
            self._is_ending.wait(PACE_S)
        if producer.flush(FLUSH_S):
            self.failed.append(f"not everything was sent within {FLUSH_S:.0f} s")

    def _read(self) -> None:
        while not self._is_over.is_set():
            self._one_life()

    def _one_life(self) -> None:
        from confluent_kafka import Consumer, KafkaException

        options = {
            "group.id": f"group-{self.name}",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "session.timeout.ms": 10_000,
        }
        consumer = Consumer(self._options | options)
        consumer.subscribe([self.name])
        count = 0
        while count < LIFE and not self._is_over.is_set():
            message = consumer.poll(0.5)
            if message is None or message.error():
                continue
            self.seen.add(message.value() or b"")
            count += 1
            if count % COMMIT_EVERY == 0:
                try:
                    consumer.commit(message=message, asynchronous=False)
                except KafkaException:
                    break  # somebody else has the partition, or nobody answers: the next life
        consumer.close()
