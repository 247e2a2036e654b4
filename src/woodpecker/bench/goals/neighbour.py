"""The latency of a quiet topic whose neighbours are busy, beside a Kafka that syncs every batch."""

from __future__ import annotations

from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import disk_bytes_of
from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import SYNCED
from woodpecker.bench.peers.kafka_server import kafka_server
from woodpecker.bench.peers.run import cache_directory
from woodpecker.bench.quiet_topic import (
    Latencies,
    each_run,
    first_minute_row,
    median_ms,
    probe_under_load,
)

MEGABYTES_S = 10
QUIET = f"a quiet topic beside {MEGABYTES_S} MB/s, of which a fifth is compacted"
MEDIAN = Goal(f"{QUIET}, p50", None, "x")
TAIL = Goal(f"{QUIET}, p99", 2, "x")
VERSIONS = Goal("an ApiVersions request under the same load, p99.9", 15, " ms")
WRITTEN = Goal("disk bytes written for each byte of that load", 2.1, "x")
READ = Goal("disk bytes read for each byte of that load", 1.1, "x")


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure Kafka and Woodpecker in turn. Raises: NotHere: Java or librdkafka is missing."""
    kafka, ours, written, read = list[Latencies](), list[Latencies](), list[float](), list[float]()
    for _ in range(plan.pairs):
        with TemporaryDirectory(dir=base) as directory:
            say("Kafka")
            async with kafka_server(Path(directory), cache_directory()) as (address, _):
                kafka.append(await probe_under_load(address, SYNCED, plan, MEGABYTES_S))
        with TemporaryDirectory(dir=base) as directory:
            say("Woodpecker")
            async with woodpecker_server(Path(directory)) as (address, pid):
                ours.append(await probe_under_load(address, {}, plan, MEGABYTES_S))
                for shares, size_bytes in zip((written, read), disk_bytes_of(pid), strict=True):
                    shares.append(size_bytes / ours[-1].sent_bytes)
    return [
        _beside_kafka(MEDIAN, "p50_ms", ours, kafka),
        _beside_kafka(TAIL, "p99_ms", ours, kafka),
        first_minute_row(QUIET, ours),
        Found(
            goal=VERSIONS,
            value=median_ms((run.versions for run in ours), "p999_ms"),
            limit=f"Kafka, synced: {median_ms((run.versions for run in kafka), 'p999_ms'):.1f} ms",
        ),
        Found(goal=WRITTEN, value=median(written)),
        Found(goal=READ, value=median(read)),
    ]


def _beside_kafka(goal: Goal, figure: str, ours: list[Latencies], kafka: list[Latencies]) -> Found:
    our_ms, kafka_ms = (median_ms((run.produce for run in runs), figure) for runs in (ours, kafka))
    limit = f"Kafka, synced: {kafka_ms:.1f} ms" + (f"; {each_run(kafka)}" if goal is TAIL else "")
    return Found(goal=goal, value=our_ms / kafka_ms, ours=f"{our_ms:.1f} ms", limit=limit)
