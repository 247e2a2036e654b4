"""The latency of a quiet topic while another tenant replays a backlog, with and without a quota.

Short turns without a replay, with a limited one and with an unlimited one alternate on one server,
so that all three meet the same noise of the machine.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import disk_bytes_of, now, stolen_seconds
from woodpecker.bench.append import Say
from woodpecker.bench.figures import latency_figures
from woodpecker.bench.goals.archiving import WORKING, server_settings
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import end_with_parent, running
from woodpecker.bench.quiet_topic import PARTITIONS, PROBE_RATE, SIZE_BYTES, Producer, probe_topic
from woodpecker.errors import Unavailable

QUOTA_MB_S = 20
BACKLOG_MB = 100  # of each topic, for each of the plan's seconds
ROUNDS = 9  # for each of the plan's pairs; one more is the warm-up
LEAST_TURN_S = 0.3
REST_S = 0.2  # after each turn, so that its last responses do not count in the next
START_S = 1.0  # for the clients to get the schedule
IDLE_S, IDLE_BYTES = 1.5, 1 << 20
NONE, LIMITED, UNLIMITED = KINDS = range(3)
BESIDE = "a quiet topic beside a replay"


@dataclass(frozen=True, slots=True)
class _Schedule:
    """The turns, by the clock that all processes of the machine share."""

    begin_s: float
    turn_s: float
    rounds: int

    def start_s(self, round_: int, kind: int) -> float:
        return self.begin_s + (round_ * len(KINDS) + kind) * (self.turn_s + REST_S)

    def during(self, kind: int, latencies: list[float]) -> list[float]:
        """Return the latencies of the probes that were sent in the measured turns of one kind."""
        starts = [self.start_s(round_, kind) - self.begin_s for round_ in range(1, self.rounds)]
        count = round(self.turn_s * PROBE_RATE)
        return [one for at in starts for one in latencies[round(at * PROBE_RATE) :][:count]]


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Fill two topics, limit one, and replay them in turn. Raises: NotHere: librdkafka is missing."""
    count = round(BACKLOG_MB * plan.seconds * 1e6) // SIZE_BYTES
    with TemporaryDirectory(dir=base) as directory:
        say("filling")
        topics = await _prepare(Path(directory), count)
        say("replaying")
        # A new process has nothing in memory, and archives at its usual pace.
        async with woodpecker_server(Path(directory)) as (address, _):
            quiet = await asyncio.to_thread(make_topic, address, {})
            turn_s, stolen_s = max(plan.seconds, LEAST_TURN_S), stolen_seconds()
            loop, context = asyncio.get_running_loop(), multiprocessing.get_context("spawn")
            with ProcessPoolExecutor(2, context, end_with_parent) as pool:
                await asyncio.gather(*(loop.run_in_executor(pool, _warm_up) for _ in range(2)))
                schedule = _Schedule(now() + START_S, turn_s, 1 + ROUNDS * plan.pairs)
                latencies, mb_s = await asyncio.gather(
                    loop.run_in_executor(pool, _probe, address, quiet, schedule),
                    loop.run_in_executor(pool, _replay, address, topics, count, schedule),
                )
            stolen_cores = (stolen_seconds() - stolen_s) / (now() - schedule.begin_s + START_S)
    figures = [latency_figures(schedule.during(kind, latencies)) for kind in KINDS]
    return [
        Found(
            goal=Goal(f"{BESIDE} {what}, {name}", target if name == "p99" else None, "x"),
            value=figures[kind][f"{name}_ms"] / figures[NONE][f"{name}_ms"],
            ours=f"{figures[kind][f'{name}_ms']:.1f} ms at {mb_s[kind]:.0f} MB/s",
            limit=f"no replay: {figures[NONE][f'{name}_ms']:.1f} ms ({stolen_cores:.2f} cores stolen)",
        )
        for kind, what, target in (
            (LIMITED, f"with a quota of {QUOTA_MB_S} MB/s", 1.5),
            (UNLIMITED, "without a quota", None),
        )
        for name in ("p50", "p99")
    ]


async def _prepare(directory: Path, count: int) -> dict[int, str]:
    """Write and archive a topic for each kind of replay, and return their names."""
    with server_settings(WORKING):
        async with woodpecker_server(directory) as (address, pid):
            topics = {
                kind: await asyncio.to_thread(_fill, address, count)
                for kind in (LIMITED, UNLIMITED)
            }
            await _until_idle(pid)
    quota = ["quota", "set", topics[LIMITED], "--read-rate", f"{QUOTA_MB_S}MB/s"]
    argv = [*WOODPECKER, "--store", str(directory / "store"), *quota]
    async with running(argv, stdout=asyncio.subprocess.DEVNULL) as command:
        if await command.wait():
            raise Unavailable("the quota was not set, for the reason above")
    return topics


async def _until_idle(pid: int) -> None:
    """Wait until the server has archived everything, and so writes next to nothing."""
    while True:
        before, _ = disk_bytes_of(pid)
        await asyncio.sleep(IDLE_S)
        if disk_bytes_of(pid)[0] - before < IDLE_BYTES:
            return


def _fill(address: str, count: int) -> str:
    topic, payload = make_topic(address, {}, PARTITIONS), os.urandom(SIZE_BYTES)
    producer = Producer(address, {"delivery.report.only.error": True})
    for number in range(count):
        while len(producer.client) > 20_000:
            producer.wait(0.01)
        producer.client.produce(topic, payload, partition=number % PARTITIONS)
    producer.finish()
    return topic


def _warm_up() -> None:
    """Import everything, and stay busy so that the pool's other process gets the second call."""
    client_library("confluent_kafka", "confluent-kafka")
    time.sleep(2 * START_S)


def _probe(address: str, topic: str, schedule: _Schedule) -> list[float]:
    time.sleep(max(0.0, schedule.begin_s - now()))
    return probe_topic(address, topic, schedule.start_s(schedule.rounds, 0) - schedule.begin_s)


def _replay(
    address: str, topics: dict[int, str], count: int, schedule: _Schedule
) -> dict[int, float]:
    """Read each topic from its start during its turns, and return the rates in MB/s."""
    library = client_library("confluent_kafka", "confluent-kafka")
    options = {"bootstrap.servers": address, "group.id": "replay", "enable.auto.commit": False}
    consumer, read = library.Consumer({**options, "log_level": 0}), dict.fromkeys(topics, 0)
    for round_ in range(schedule.rounds):
        for kind, topic in topics.items():
            start_s, left = schedule.start_s(round_, kind), 0
            time.sleep(max(0.0, start_s - now()))
            while (wait_s := start_s + schedule.turn_s - now()) > 0:
                if left <= 0:
                    consumer.assign(
                        [library.TopicPartition(topic, n, 0) for n in range(PARTITIONS)]
                    )
                    left = count
                got = len(consumer.consume(min(left, 500), wait_s))
                left -= got
                read[kind] += got if round_ else 0
            consumer.unassign()
    consumer.close()
    seconds = (schedule.rounds - 1) * schedule.turn_s
    return {kind: messages * SIZE_BYTES / 1e6 / seconds for kind, messages in read.items()}
