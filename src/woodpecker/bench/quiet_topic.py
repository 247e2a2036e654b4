"""Probes a quiet topic while its neighbours are busy, with librdkafka.

A server is measured alone and in one stretch, because its background work would disturb another.
With ``--seconds 1`` the stretch takes five minutes, so that the cache fills, segments roll, and
archiving and compaction begin.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from itertools import count, islice
from statistics import median
from typing import Any

from woodpecker.base.host.machine import now, stolen_seconds
from woodpecker.bench.figures import latency_figures, pair_ratio
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import end_with_parent
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.frames import SIZE

# In multiples of the plan's slice. Kafka's JVM is still compiling during the warm-up.
MEASURED, WARM_UP = 300, 20
SIZE_BYTES, PROBE_RATE = 1000, 100
# The rates share no factor, so that the probes do not always meet the same phase of the load.
BURST_RATE, VERSIONS_RATE = 97, 101
PARTITIONS, KEYS, COMPACTED_EVERY = 4, 100_000, 5
COMPACT = {"cleanup.policy": "compact"}
TIMEOUT_S = 30
# ApiVersions in version 0, without a client id.
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 ffff")


@dataclass(frozen=True, slots=True)
class Latencies:
    """The seconds that each probe took after the warm-up, in the order of sending.

    Attributes:
        sent_bytes: the payloads of all topics, including those of the warm-up.
        stolen_cores: what the host withheld from a virtual machine, which lengthens every tail.
    """

    produce: list[float]
    versions: list[float]
    sent_bytes: int
    stolen_cores: float

    @property
    def first_fifth(self) -> list[float]:
        """The latencies of the quiet topic in the first of the five minutes."""
        return self.produce[: max(1, len(self.produce) // 5)]


def each_run(runs: Sequence[Latencies]) -> str:
    """List the p99 of each run, and the cores that were stolen meanwhile."""
    return ", ".join(
        f"{median_ms([run.produce], 'p99_ms'):.1f} ms ({run.stolen_cores:.2f} cores stolen)"
        for run in runs
    )


def median_ms(runs: Iterable[Sequence[float]], figure: str) -> float:
    """Return the median of one percentile, such as ``p99_ms``, over several runs."""
    return median(latency_figures(run)[figure] for run in runs)


def first_minute_row(what: str, runs: Sequence[Latencies]) -> Found:
    """Compare the p99 of whole runs with that of their first minutes."""
    whole = [latency_figures(run.produce)["p99_ms"] for run in runs]
    first = [latency_figures(run.first_fifth)["p99_ms"] for run in runs]
    return Found(
        goal=Goal(f"{what}, p99 against its first minute", 1.5, "x"),
        value=pair_ratio(whole, first),
        ours=f"{median(whole):.1f} ms",
        limit=f"{median(first):.1f} ms; whole runs: {each_run(runs)}",
    )


async def probe_under_load(
    address: str, config: Mapping[str, str], plan: Plan, megabytes_s: int
) -> Latencies:
    """Run the load and the two probes, each in a process of its own, on new topics."""
    plain = await asyncio.to_thread(make_topic, address, {**config}, PARTITIONS)
    compacted = await asyncio.to_thread(make_topic, address, {**config, **COMPACT}, PARTITIONS)
    quiet = await asyncio.to_thread(make_topic, address, {**config})
    seconds, warm_up_s = (WARM_UP + MEASURED) * plan.seconds, WARM_UP * plan.seconds
    loop, context = asyncio.get_running_loop(), multiprocessing.get_context("spawn")
    stolen_s = stolen_seconds()
    with ProcessPoolExecutor(3, context, end_with_parent) as pool:
        produce, versions, sent = await asyncio.gather(
            loop.run_in_executor(pool, probe_topic, address, quiet, seconds),
            loop.run_in_executor(pool, probe_versions, address, seconds),
            loop.run_in_executor(pool, _keep_busy, address, plain, compacted, seconds, megabytes_s),
        )
    return Latencies(
        produce[int(warm_up_s * PROBE_RATE) :],
        versions[int(warm_up_s * VERSIONS_RATE) :],
        (sent + len(produce)) * SIZE_BYTES,
        (stolen_seconds() - stolen_s) / seconds,
    )


def _ticks(rate: int, seconds: float, wait: Callable[[float], object]) -> Iterator[float]:
    """Yield at a fixed rate the time from which a latency counts.

    Waiting for an earlier request counts as latency, but a late timer does not.
    """
    begun = now()
    for number in range(max(1, round(rate * seconds))):
        due, free = begun + number / rate, now()
        while (early := due - now()) > 0:
            wait(early)
        yield due if due < free else now()


class Producer:
    """A librdkafka producer that keeps the latencies of its delivery reports."""

    def __init__(self, address: str, options: Mapping[str, object]) -> None:
        library = client_library("confluent_kafka", "confluent-kafka")
        common = {"bootstrap.servers": address, "log_level": 0, "on_delivery": self._note}
        self.client = library.Producer({**common, **options})
        self._latencies: list[float] = []
        self._errors: list[object] = []

    def wait(self, seconds: float) -> None:
        """Take delivery reports. librdkafka would not wait at all for less than a millisecond."""
        self.client.poll(max(seconds, 0.001))

    def finish(self) -> list[float]:
        """Return the latencies. Raises: Unavailable: a message was not acknowledged."""
        if self.client.flush(TIMEOUT_S) or self._errors:
            raise Unavailable(f"some messages were not acknowledged: {self._errors[:1]}")
        return self._latencies

    def _note(self, error: object, message: Any) -> None:  # noqa: ANN401  the library has no types
        if error is None:
            self._latencies.append(message.latency())
        else:
            self._errors.append(error)


def _keep_busy(address: str, plain: str, compacted: str, seconds: float, megabytes_s: int) -> int:
    producer = Producer(address, {"delivery.report.only.error": True})
    payload, numbers = os.urandom(SIZE_BYTES), count()
    for _ in _ticks(BURST_RATE, seconds, producer.wait):
        for number in islice(numbers, megabytes_s * 1_000_000 // SIZE_BYTES // BURST_RATE):
            key, rest = divmod(number, COMPACTED_EVERY)
            try:
                producer.client.produce(plain if rest else compacted, payload, b"%d" % (key % KEYS))
            except BufferError:
                text = f"the server at {address} cannot take {megabytes_s} MB/s"
                raise Unavailable(text) from None
    producer.finish()
    return next(numbers)


def probe_topic(address: str, topic: str, seconds: float) -> list[float]:
    """Send ``PROBE_RATE`` messages a second, and return the latency of each."""
    producer, payload = Producer(address, {"linger.ms": 0}), os.urandom(SIZE_BYTES)
    for _ in _ticks(PROBE_RATE, seconds, producer.wait):
        producer.client.produce(topic, payload)
    return producer.finish()


def probe_versions(address: str, seconds: float, rate: int = VERSIONS_RATE) -> list[float]:
    """Time a request that needs no disk, and so waits only for the server's event loop."""
    host, _, port = address.rpartition(":")
    latencies = []
    with socket.create_connection((host, int(port)), TIMEOUT_S) as link, link.makefile("rb") as got:
        for since in _ticks(rate, seconds, time.sleep):
            link.sendall(API_VERSIONS)
            got.read(*SIZE.unpack(got.read(SIZE.size)))
            latencies.append(now() - since)
    return latencies
