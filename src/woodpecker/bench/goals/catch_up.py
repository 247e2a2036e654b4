"""Catching up on one of 32 partitions in a distant bucket, on the model and on a real server."""

import asyncio
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from statistics import median
from typing import Any

from woodpecker.app.streaming import connect
from woodpecker.bench.append import Say
from woodpecker.bench.archive_rounds import WORKING, server_settings
from woodpecker.bench.distant.catch_up import (
    VALUE_BYTES,
    CatchUp,
    catch_up,
    read_natively,
    timed,
    until_quiet,
)
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.kafka import PARTITIONS
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.proxy import DelayedBucket, delayed
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port
from woodpecker.bench.servers import started
from woodpecker.bench.target import open_target
from woodpecker.errors import Unavailable

TARGET_MB_S, TARGET_READ = 50, 1.5
NEAR_MS, FAR_MS = 25, 60  # the latencies of a GET for which the target holds
MODEL_MB, REAL_MB = 1250, 500  # the size of the topic for each of the plan's seconds
TIMEOUT_S = 60.0


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure both kinds of consumers. Raises: NotHere: librdkafka is missing."""
    library = client_library("confluent_kafka", "confluent-kafka")
    say("the model")
    work, found = partial(catch_up, megabytes=round(MODEL_MB * plan.seconds)), []
    for get_ms in (NEAR_MS, FAR_MS):
        kafka, native = await asyncio.to_thread(run_model, work, Distance(get_ms=get_ms))
        found += _rows(f"GET {get_ms} ms (model)", [kafka], [native])
    say("a real server")
    megabytes = plan.megabytes or round(REAL_MB * plan.seconds)
    where = f"GET {NEAR_MS} ms, real server, {megabytes:,} MB in all"
    return found + _rows(where, *await _on_a_server(library, base, megabytes, plan.pairs))


def _rows(where: str, kafka: Sequence[CatchUp], native: Sequence[CatchUp]) -> list[Found]:
    rows = []
    for name, runs in (("Kafka", kafka), ("native", native)):
        goal = Goal(
            f"catching up on 1 of {PARTITIONS} partitions, {name}, {where}", TARGET_MB_S, " MB/s"
        )
        rows.append(Found(goal=goal, value=median(one.mb_s for one in runs)))
    goal = Goal(f"bytes read for each byte delivered, the most, {where}", TARGET_READ, "x")
    most = max(one.read_per_delivered for one in (*kafka, *native))
    return [*rows, Found(goal=goal, value=most)]


async def _on_a_server(
    library: Any,  # noqa: ANN401  the library has no types
    base: str,
    megabytes: int,
    pairs: int,
) -> tuple[list[CatchUp], list[CatchUp]]:
    async with started("localbucket") as place:
        assert place.storage is not None
        async with (
            delayed(place.storage, Distance(get_ms=NEAR_MS)) as far,
            open_target(base, far.url) as target,
        ):
            assert target.directory is not None
            assert target.storage is not None
            # This server has no compare-and-swap, so the metadata stays in a directory.
            store, port = ["--store", target.storage, "--metadata", target.url], free_port()
            with server_settings(WORKING):
                async with woodpecker_server(target.directory, store, native_port=port) as (at, _):
                    topic = _Topic(library, at, megabytes)
                    await asyncio.to_thread(topic.fill)
                    await until_quiet(far.traffic)
                    return await _read_in_turn(topic, f"{HOST}:{port}", far, pairs)


async def _read_in_turn(
    topic: _Topic, address: str, bucket: DelayedBucket, pairs: int
) -> tuple[list[CatchUp], list[CatchUp]]:
    """Give each consumer a partition that nobody has read, so that nothing is cached."""
    kafka, native = [], []
    async with connect(address) as client:
        channel = await client.open_channel(topic.name)
        for index in range(0, min(2 * pairs, PARTITIONS), 2):
            with topic.consumer() as fetch:
                kafka.append(await timed(partial(asyncio.to_thread, fetch, index), bucket.traffic))
            read = partial(read_natively, channel.partition(index + 1))
            native.append(await timed(read, bucket.traffic))
    return kafka, native


class _Topic:
    """Writes and reads a topic with librdkafka. The consumer has the client's default settings."""

    def __init__(self, library: Any, address: str, megabytes: int) -> None:  # noqa: ANN401  no types
        self.name = ""
        self._library = library
        self._options = {"bootstrap.servers": address, "log_level": 0}
        self._address = address
        self._count = megabytes * 1_000_000 // VALUE_BYTES // PARTITIONS  # in each partition

    def fill(self) -> None:
        """Create the topic and write to its partitions in turn. Raises: Unavailable."""
        self.name = make_topic(self._address, {}, PARTITIONS)
        options = {"queue.buffering.max.kbytes": 64 << 10}
        producer, value = self._library.Producer(self._options | options), os.urandom(VALUE_BYTES)
        sent = 0
        while sent < self._count * PARTITIONS:
            try:
                producer.produce(self.name, value, partition=sent % PARTITIONS)
                sent += 1
            except BufferError:
                producer.poll(0.01)
        if producer.flush(TIMEOUT_S):
            raise Unavailable("some messages were not acknowledged")

    @contextmanager
    def consumer(self) -> Iterator[Callable[[int], int]]:
        """Connect, and yield a function that reads a partition and returns the bytes of its values."""
        options = {"group.id": self.name, "enable.auto.commit": False}
        consumer = self._library.Consumer(self._options | options)

        def read(index: int) -> int:
            consumer.assign([self._library.TopicPartition(self.name, index, 0)])
            size_bytes = 0
            for _ in range(self._count):
                message = consumer.poll(TIMEOUT_S)
                if message is None or message.error():
                    raise Unavailable(f"partition {index} cannot be read to its end")
                size_bytes += len(message.value())
            return size_bytes

        try:
            consumer.list_topics(self.name, TIMEOUT_S)
            yield read
        finally:
            consumer.close()
