"""What the archive costs: the producers' throughput and latency, and the bucket's requests and bytes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from woodpecker.base.host.machine import now
from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Traffic
from woodpecker.bench.distant.members import three_members
from woodpecker.bench.distant.model import ModelBucket, run_model
from woodpecker.bench.figures import latency_figures, pair_ratio
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.errors import Unavailable
from woodpecker.server.roles.streaming_settings import TEST_VARIABLE
from woodpecker.streaming.settings import DEFAULTS

THROUGHPUT = Goal("1 KiB keyed, 32 partitions, while archiving and compacting, throughput", 0.7)
LATENCY = Goal("the same at 1,000/s, p99", 2, "x")
REQUESTS = Goal("bucket requests for each GiB of messages (model)", None, " requests")
WRITTEN = Goal(
    "bytes written to the bucket for each byte of messages, within 15 minutes (model)", None, "x"
)

NEVER_MS = 86_400_000
# Rounds begin at once, so that they and compaction run during the whole measurement.
WORKING = "archive_interval_ms=500,archive_min_age_ms=0"
RESTING = f"archive_interval_ms={NEVER_MS},archive_min_age_ms={NEVER_MS}"
PARTITIONS, KEYS, SIZE_BYTES, RATE = 16, 100_000, 1024, 1000
FACTOR = 4  # each measurement takes this many of the plan's slices
FLUSH_S = 30
MODEL_MESSAGE, MODEL_RATE, MODEL_SETTLE_S = bytes(256 << 10), 32, 900


@dataclass(frozen=True, slots=True)
class _Life:
    """What was measured on one server."""

    mb_s: float
    p99_ms: float


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure servers with and without rounds in turn. Raises: NotHere: librdkafka is missing."""
    working, resting = list[_Life](), list[_Life]()
    for _ in range(plan.pairs):
        for lives, settings in ((resting, RESTING), (working, WORKING)):
            say(settings)
            lives.append(await _life(base, settings, FACTOR * plan.seconds))
    found = []
    for goal, figure, text in (
        (THROUGHPUT, "mb_s", "{:,.0f} MB/s"),
        (LATENCY, "p99_ms", "{:.1f} ms"),
    ):
        ours, without = ([getattr(one, figure) for one in lives] for lives in (working, resting))
        limit = f"without: {text.format(median(without))}"
        value = pair_ratio(ours, without)
        found.append(Found(goal=goal, value=value, ours=text.format(median(ours)), limit=limit))
    return found + await asyncio.to_thread(bucket_traffic, 160 * plan.seconds)


async def _life(base: str, settings: str, seconds: float) -> _Life:
    """Load a new server. Only one runs at a time, because its backlog would disturb the other."""
    with TemporaryDirectory(dir=base) as directory, server_settings(settings):
        async with woodpecker_server(Path(directory)) as (address, _):
            return await asyncio.to_thread(_load, address, seconds)


@contextmanager
def server_settings(settings: str) -> Iterator[None]:
    """Give the servers that are started meanwhile these settings, which users cannot set."""
    os.environ[TEST_VARIABLE] = settings
    try:
        yield
    finally:
        del os.environ[TEST_VARIABLE]


def _load(address: str, seconds: float) -> _Life:
    sender = _Sender(address)
    sender.flood(seconds / 2)
    mb_s = sender.flood(seconds)
    # The backlog of the flood keeps the archive busy while the latency is measured.
    return _Life(mb_s, latency_figures(sender.steadily(seconds))["p99_ms"])


class _Sender:
    """Sends keyed messages in turn to a compacted topic and to one that keeps everything."""

    def __init__(self, address: str) -> None:
        library = client_library("confluent_kafka", "confluent-kafka")
        compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.1"}
        self._topics = [make_topic(address, config, PARTITIONS) for config in ({}, compacted)]
        options = {"bootstrap.servers": address, "log_level": 0}
        self._bulk = library.Producer(
            options
            | {"queue.buffering.max.kbytes": 32 << 10, "delivery.report.only.error": True}
            | {"on_delivery": self._note}
        )
        self._single = library.Producer(options | {"linger.ms": 0, "on_delivery": self._note})
        self._numbers = count()
        self._payload = os.urandom(SIZE_BYTES)
        self._latencies: list[float] = []
        self._errors: list[object] = []

    def flood(self, seconds: float) -> float:
        """Send as fast as the server accepts, and return the acknowledged MB/s."""
        begun, sent = now(), 0
        while now() - begun < seconds:
            try:
                self._send(self._bulk)
                sent += 1
            except BufferError:
                self._bulk.poll(0.001)
        self._flush(self._bulk)
        return sent * SIZE_BYTES / (now() - begun) / 1e6

    def steadily(self, seconds: float) -> list[float]:
        """Send at ``RATE``, and return the seconds until each message was acknowledged."""
        # The first messages wait for the connection and the metadata.
        for _ in self._topics:
            self._send(self._single)
        self._flush(self._single)
        self._latencies, begun = [], now()
        for number in range(max(1, round(seconds * RATE))):
            while now() < begun + number / RATE:
                self._single.poll(0.001)
            self._send(self._single)
        self._flush(self._single)
        return self._latencies

    def _send(self, producer: Any) -> None:  # noqa: ANN401  the library has no types
        number = next(self._numbers)
        producer.produce(self._topics[number % 2], self._payload, b"%d" % (number // 2 % KEYS))

    def _flush(self, producer: Any) -> None:  # noqa: ANN401  the library has no types
        if producer.flush(FLUSH_S) or self._errors:
            raise Unavailable(f"some messages were not acknowledged: {self._errors[:1]}")

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self._latencies.append(message.latency())
        else:
            self._errors.append(error)


def bucket_traffic(seconds: float) -> list[Found]:
    """Count what a steady load costs on the model of the distant bucket, with and without rounds."""
    ours, without = (
        run_model(partial(_traffic, seconds=seconds, interval_ms=interval_ms))
        for interval_ms in (DEFAULTS.archive_interval_ms, NEVER_MS)
    )
    size_bytes = round(seconds * MODEL_RATE) * len(MODEL_MESSAGE)
    gib = size_bytes / (1 << 30)

    def requests(traffic: Traffic) -> str:
        return ", ".join(
            f"{traffic.requests[kind] / gib:,.0f} {kind.upper()}" for kind in ("put", "get")
        )

    return [
        Found(
            goal=REQUESTS,
            value=ours.requests.total() / gib,
            ours=requests(ours),
            limit=f"without: {requests(without)}",
        ),
        Found(
            goal=WRITTEN,
            value=ours.bytes["put"] / size_bytes,
            limit=f"without: {without.bytes['put'] / size_bytes:.2f}x",
        ),
    ]


async def _traffic(bucket: ModelBucket, *, seconds: float, interval_ms: int) -> Traffic:
    """Return the traffic of the load and the work that follows it, less that of an idle service."""
    settings = replace(
        DEFAULTS, archive_interval_ms=interval_ms, beat_ms=60_000, session_ttl_ms=180_000
    )
    async with three_members(bucket, settings) as client:
        channel = await client.create_channel("orders", partitions=2 * PARTITIONS)
        await asyncio.sleep(MODEL_SETTLE_S / 3)
        first = bucket.traffic()
        await asyncio.sleep(seconds + MODEL_SETTLE_S)
        second = bucket.traffic()
        async with channel.producer() as producer:
            for number in range(round(seconds * MODEL_RATE)):
                producer.submit(MODEL_MESSAGE, key=b"%d" % number)
                await asyncio.sleep(1 / MODEL_RATE)
        await asyncio.sleep(MODEL_SETTLE_S)
        return bucket.traffic() - second - (second - first)
