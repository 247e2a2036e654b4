"""The load of the run in ``archive_kills.py``, and the comparison of what readers get with it."""

from __future__ import annotations

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.policy import Compaction
from woodpecker.testing.internal.rig.report import Report

KEPT, STATE, EXPIRING, TRIMMED = "kept", "state", "expiring", "trimmed"
NAMES = KEPT, STATE, EXPIRING, TRIMMED
PARTITIONS, KEYS, VALUE_BYTES = 3, 100, 500
BURST, PACE_S, PATIENCE_S = 20, 0.3, 120.0
NEWEST = 100  # about as many of a partition's messages are not recorded in the archive yet

Record = tuple[int, int, bytes, bytes | None]  # partition, offset, key, and value or None


class ArchiveLoad:
    """Writes to four channels with a native and a Kafka producer, each with keys of its own.

    Attributes:
        sent: by channel and key, all values in the order of sending, except for those that were
            trimmed. None is a tombstone.
    """

    def __init__(self, client: StreamingClient, brokers: Sequence[str], rng: random.Random) -> None:
        self.sent: dict[str, dict[bytes, list[bytes | None]]] = defaultdict(dict)
        self.acked = 0
        self.is_ending = False
        self._client = client
        self._options = {"bootstrap.servers": ",".join(brokers), "log_level": 0}
        self._rng = rng
        self._errors: list[str] = []

    async def create(self) -> None:
        """Create the channels, which share all logs."""
        create = self._client.create_channel
        compaction = Compaction(max_lag_ms=500, delete_retention_ms=1000)
        await create(KEPT, partitions=PARTITIONS)
        await create(TRIMMED, partitions=PARTITIONS)
        await create(STATE, partitions=PARTITIONS, compact=compaction)
        await create(EXPIRING, partitions=PARTITIONS, retention_age_s=3)

    async def send_natively(self) -> None:
        """Send bursts until ``is_ending``."""
        async with AsyncExitStack() as stack:
            producers = {
                name: await stack.enter_async_context(
                    (await self._client.open_channel(name)).producer()
                )
                for name in NAMES
            }
            while not self.is_ending:
                for name, producer in producers.items():
                    sending = []
                    for _ in range(BURST):
                        key, value = self._next(name, b"native")
                        if value is None:
                            await producer.delete(key)
                        else:
                            sending.append(producer.submit(value, key=key))
                    await asyncio.gather(*sending)
                    self.acked += BURST
                await asyncio.sleep(PACE_S)

    async def send_by_kafka(self) -> None:
        """Send bursts with an idempotent producer until ``is_ending``."""
        from confluent_kafka import Producer

        def delivered(error: Any, _: object) -> None:
            if error is not None:
                self._errors.append(str(error))

        options = {"enable.idempotence": True, "compression.type": "lz4"}
        producer = Producer(self._options | options | {"reconnect.backoff.max.ms": 1000})
        while not self.is_ending:
            for name in NAMES * BURST:
                key, value = self._next(name, b"kafka")
                producer.produce(name, value, key, on_delivery=delivered)
            producer.poll(0)
            await asyncio.sleep(PACE_S)
        if await asyncio.to_thread(producer.flush, PATIENCE_S):
            self._errors.append("not everything was sent")

    def _next(self, name: str, who: bytes) -> tuple[bytes, bytes | None]:
        key = b"%s-%d" % (who, self._rng.randrange(KEYS))
        is_deleted = name == STATE and self._rng.random() < 0.1
        value = None if is_deleted else self._rng.randbytes(VALUE_BYTES)
        self.sent[name].setdefault(key, []).append(value)
        return key, value

    async def trim(self, partition: Channel, report: Report) -> None:
        """Trim a partition of ``TRIMMED`` among its newest messages, and compare what that removes."""
        messages = [one async for one in partition.consume(end="tail")]
        trimmed = await partition.trim(self._rng.choice(messages[-NEWEST:]).position)
        for one in messages:
            if one.position < trimmed.position:
                report.counts[f"messages sent to {TRIMMED}"] += 1
                if self.sent[TRIMMED][one.key or b""].pop(0) != one.payload:
                    report.fail("loss", f"{partition.name} had a wrong value at {one.position}")

    def expected(self, name: str) -> dict[bytes, list[bytes | None]]:
        """Return what a channel holds by key, once everything has been compacted or has expired."""
        if name == STATE:
            return {key: all_[-1:] for key, all_ in self.sent[name].items() if all_[-1] is not None}
        return {key: all_ for key, all_ in self.sent[name].items() if all_ and name != EXPIRING}

    async def read(self, name: str) -> list[Record]:
        """Read a whole channel natively."""
        channel = await self._client.open_channel(name)
        return sorted([
            (one.partition, one.offset or 0, one.key or b"", None if one.is_tombstone else one.payload)
            async for one in channel.consume(end="tail")
        ])  # fmt: skip

    async def judge(self, report: Report) -> None:
        """Check that both kinds of readers get exactly what is expected, at the same offsets."""
        if self._errors:
            report.fail("errors", f"the Kafka producer failed: {self._errors[:3]}")
        for name in NAMES:
            records, expected = await self.read(name), self.expected(name)
            found = by_key(records)
            if wrong := [key for key in {*found, *expected} if found.get(key) != expected.get(key)]:
                report.fail("loss", f"{name}: {len(wrong)} keys have wrong values: {wrong[:3]}")
            if await asyncio.to_thread(self._fetch, name) != records:
                report.fail("offsets", f"{name}: Kafka and native readers disagree")
            report.counts[f"messages sent to {name}"] += sum(map(len, self.sent[name].values()))
            report.counts[f"messages left in {name}"] = len(records)

    def _fetch(self, name: str) -> list[Record] | None:
        """Read a whole topic with a Kafka consumer. Return None if it does not reach the end."""
        from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

        consumer = Consumer(self._options | {"group.id": "judge", "enable.partition.eof": True})
        consumer.assign([TopicPartition(name, n, OFFSET_BEGINNING) for n in range(PARTITIONS)])
        records: list[Any] = []
        ended, until_s = set[int | None](), time.monotonic() + PATIENCE_S
        while len(ended) < PARTITIONS and time.monotonic() < until_s:
            for one in consumer.consume(1000, 0.1):
                if (error := one.error()) is None:
                    records.append((one.partition(), one.offset(), one.key(), one.value()))
                elif error.code() == KafkaError._PARTITION_EOF:  # noqa: SLF001  its public name
                    ended.add(one.partition())
        consumer.close()
        return sorted(records) if len(ended) == PARTITIONS else None


def by_key(records: Sequence[Record]) -> dict[bytes, list[bytes | None]]:
    """Group the values of records by their keys, keeping their order."""
    found: dict[bytes, list[bytes | None]] = {}
    for _, _, key, value in records:
        found.setdefault(key, []).append(value)
    return found
