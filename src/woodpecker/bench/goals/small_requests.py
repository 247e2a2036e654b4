"""Small keyed messages under rising load, from producers to readers, beside a warmed Kafka.

librdkafka sends one request for each partition, so most requests of these loads carry one message.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from woodpecker.bench.append import Say
from woodpecker.bench.bystander import probe_versions
from woodpecker.bench.distant.cluster import quorum_cluster
from woodpecker.bench.figures import percentile
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import CACHED, OURS
from woodpecker.bench.keyed.clients import KeyedSlice, keyed_figures, keyed_load
from woodpecker.bench.keyed.run import CLIENTS, KeyedPlan, Server, started_servers
from woodpecker.bench.pairs import Plan

PARTITIONS, SIZE_BYTES = 32, 200
# The bystander waits for each response, so at a higher rate it would queue behind itself.
BYSTANDER_RATE = 20
# These are multiples of the plan's seconds.
WARM_UP, SLICE, PEER_WARM_UP = 2, 5, 50


class _Load(NamedTuple):
    """Messages a second from all producers together, and the targets for p50 and p99 in ms."""

    rate: int
    producers: int = 1
    readers: int = 1
    client: str = "librdkafka"
    targets_ms: tuple[float | None, float | None] = (None, None)
    bystander_target_ms: float | None = None

    def __str__(self) -> str:
        return f"{self.rate:,}/s from {self.producers} to {self.readers}, {self.client}"


LOADS = (
    _Load(2_000, targets_ms=(12, 30)),
    _Load(10_000, targets_ms=(15, 40)),
    _Load(1_000, producers=100, targets_ms=(9, 25)),
    _Load(500, readers=8, targets_ms=(16, 40)),
    _Load(5_000, producers=4, targets_ms=(20, 60)),
    _Load(10_000, producers=4, targets_ms=(50, 200), bystander_target_ms=20),
    _Load(10_000, producers=4, client="java"),
)
QUORUM_LOAD = _Load(2_000)


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure each load on both systems in turn. Raises: NotHere: Java or librdkafka is missing."""
    wanted = KeyedPlan(
        plan=plan, loads={}, clients=CLIENTS, warm_up_s=0, peer_warm_up_s=PEER_WARM_UP * plan.seconds
    )  # fmt: skip
    rows = []
    with TemporaryDirectory(dir=base) as directory:
        async with started_servers(Path(directory), wanted, say) as servers:
            for load in LOADS:
                say(str(load))
                rows += await _compare(str(load), load, servers, plan)
    with TemporaryDirectory(dir=base) as directory:
        async with quorum_cluster(Path(directory)) as members:
            name, cluster = f"{QUORUM_LOAD}, mode `quorum`", Server(members[0].kafka, [])
            return rows + await _compare(name, QUORUM_LOAD, {OURS: cluster}, plan)


async def _compare(
    name: str, load: _Load, servers: Mapping[str, Server], plan: Plan
) -> list[Found]:
    slices: dict[str, list[KeyedSlice]] = {system: [] for system in servers}
    bystander: dict[str, list[float]] = {system: [] for system in servers}
    seconds = SLICE * plan.seconds
    for _ in range(plan.pairs):
        for system, server in servers.items():
            # Only one system has clients at a time, because a hundred idle ones are a load too.
            async with keyed_load(
                server.address, client=load.client, partitions=PARTITIONS, size_bytes=SIZE_BYTES,
                pids=server.pids, producers=load.producers, readers=load.readers,
            ) as clients:  # fmt: skip
                await clients.take(WARM_UP * plan.seconds, rate=load.rate)
                probes = seconds if load.bystander_target_ms else 0
                taken, waits = await asyncio.gather(
                    clients.take(seconds, rate=load.rate),
                    asyncio.to_thread(probe_versions, server.address, probes, BYSTANDER_RATE),
                )
            slices[system].append(taken)
            bystander[system] += waits
    figures = {
        system: keyed_figures(slices[system]) | {"p90_ms": 1e3 * percentile(sorted(waits), 0.9)}
        for system, waits in bystander.items()
    }
    goals = {
        "p50_ms": Goal(f"{name}, p50", load.targets_ms[0], " ms"),
        "p99_ms": Goal(f"{name}, p99", load.targets_ms[1], " ms"),
    }
    if "cores" in figures[OURS]:
        goals["cores"] = Goal(f"{name}, server's CPU", None, " cores")
    if load.bystander_target_ms:
        goals["p90_ms"] = Goal(f"{name}, p90 of a bystander", load.bystander_target_ms, " ms")
    kafka = figures.get(CACHED, {})
    return [
        Found(
            goal=goal,
            value=figures[OURS][figure],
            limit=f"Kafka {kafka[figure]:.2f}{goal.unit}" if figure in kafka else "",
        )
        for figure, goal in goals.items()
    ]
