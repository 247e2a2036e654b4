"""Feeds the workers of ``transaction_worker.py``, reads their output, and judges it."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from woodpecker.app.streaming import connect
from woodpecker.streaming.client.channel import Channel
from woodpecker.testing.internal.faults.transaction_worker import (
    ABORTED,
    COMMITTED,
    INPUT,
    ON_PURPOSE,
    OUTPUTS,
    PARTITIONS,
)
from woodpecker.testing.violation import Violation

PACE_S = 0.05
PROGRESS_S = 150.0
PLACES = [(topic, number) for topic in OUTPUTS for number in range(PARTITIONS)]

Output = dict[tuple[str, int], list[bytes]]
"""The messages of each topic and partition, in order."""


def _client_options(brokers: Sequence[str]) -> dict[str, str | int]:
    # Without the short socket timeout, a paused member would stop these clients for a minute.
    return {
        "bootstrap.servers": ",".join(brokers),
        "socket.timeout.ms": 10_000,
        "reconnect.backoff.max.ms": 1000,
        "log_level": 0,
    }


class Feeder:
    """Creates the topics and writes numbers to the input, with an idempotent producer.

    Args:
        modes: the mode of each topic that has one.
    """

    def __init__(self, brokers: Sequence[str], modes: Mapping[str, str]) -> None:
        from confluent_kafka import Producer
        from confluent_kafka.admin import AdminClient
        from confluent_kafka.cimpl import NewTopic

        options = _client_options(brokers)
        admin = AdminClient(dict(options))
        configs = {topic: {"woodpecker.mode": mode} for topic, mode in modes.items()}
        topics = [
            NewTopic(topic, PARTITIONS, 1, config=configs.get(topic, {}))
            for topic in (INPUT, *OUTPUTS)
        ]
        for created in admin.create_topics(topics).values():
            created.result(PROGRESS_S)
        self.count = 0
        self._producer = Producer(options | {"enable.idempotence": True, "message.timeout.ms": 0})

    async def run(self) -> None:
        """Feeds until it is cancelled."""
        while True:
            self._producer.produce(INPUT, b"%d" % self.count, partition=self.count % PARTITIONS)
            self._producer.poll(0)
            self.count += 1
            await asyncio.sleep(PACE_S)


class Reader:
    """Collects the output from its beginning, until ``run`` is cancelled."""

    def __init__(self, name: str, addresses: Sequence[str]) -> None:
        self.name = name
        self.output: Output = {place: [] for place in PLACES}
        self._addresses = addresses

    async def run(self) -> None:
        raise NotImplementedError

    async def reaches(self, inputs: int, task: asyncio.Future[None]) -> bool:
        """Waits for the output of so many inputs in every partition. False: it does not come."""
        until_s = time.monotonic() + PROGRESS_S
        while not all(
            len(messages) >= len(range(number, inputs, PARTITIONS))
            for (_, number), messages in self.output.items()
        ):
            if task.done():
                task.result()
            if time.monotonic() > until_s:
                return False
            await asyncio.sleep(PACE_S)
        return True


class KafkaReader(Reader):
    """Reads with ``read_committed``."""

    async def run(self) -> None:
        from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

        options = {
            "group.id": "readers",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            "auto.offset.reset": "error",
        }
        consumer = Consumer(_client_options(self._addresses) | options)
        consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in PLACES])
        try:
            while True:
                for one in consumer.consume(10_000, 0):
                    if not one.error():
                        place = str(one.topic()), one.partition() or 0
                        self.output[place].append(one.value() or b"")
                await asyncio.sleep(PACE_S)
        finally:
            consumer.close()


class NativeReader(Reader):
    """Reads with Woodpecker's own client."""

    async def run(self) -> None:
        async with connect(self._addresses, timeout_s=PROGRESS_S) as client:
            channels = [await client.open_channel(topic) for topic in OUTPUTS]
            await asyncio.gather(*map(self._read, OUTPUTS, channels))

    async def _read(self, topic: str, channel: Channel) -> None:
        async for message in channel.consume():
            self.output[topic, message.partition].append(message.payload)


def outcomes_in(log: str) -> dict[str, str]:
    """What a worker has printed about its transactions, by their names."""
    found = {}
    for line in log.splitlines():
        with suppress(ValueError):
            outcome, name = line.split()
            if outcome in (COMMITTED, ABORTED):
                found[name] = outcome
    return found


def violations(output: Output, inputs: int, outcomes: Mapping[str, str]) -> Iterator[Violation]:
    """Judges what one reader was given, after all ``inputs`` have been processed."""
    seen: Counter[str] = Counter()
    sizes: dict[str, int] = {}
    wrong: dict[str, list[object]] = {"loss": [], "duplicate": [], "order": []}
    for (topic, partition), messages in output.items():
        numbers = []
        for message in messages:
            number, name, size = message.decode().split()
            numbers.append(int(number))
            seen[name] += 1
            sizes[name] = int(size)
        counts = Counter(numbers)
        wrong["loss"] += [(topic, n) for n in range(partition, inputs, PARTITIONS) if not counts[n]]
        wrong["duplicate"] += [(topic, n) for n, count in counts.items() if count > 1]
        if numbers != sorted(numbers):
            wrong["order"].append((topic, partition))
    wrong["loss"] += [name for name in outcomes if outcomes[name] == COMMITTED and not seen[name]]
    wrong["torn"] = [name for name, size in sizes.items() if seen[name] != size]
    wrong["aborted"] = [
        name for name in sizes if name.startswith(ON_PURPOSE) or outcomes.get(name) == ABORTED
    ]
    for rule, cases in wrong.items():
        if cases:
            yield Violation(rule=rule, text=f"{len(cases)} cases, such as {cases[:3]}")
