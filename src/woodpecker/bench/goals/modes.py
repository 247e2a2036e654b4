"""A topic of each mode on three members with a distant bucket, beside clusters of one mode."""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor

from woodpecker.bench.append import Say
from woodpecker.bench.distant.cluster import distant_cluster, use_quorum
from woodpecker.bench.figures import latency_figures
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import end_with_parent
from woodpecker.bench.quiet_topic import PROBE_RATE, probe_topic
from woodpecker.streaming.core.channels.modes import MODE

MODES = ("object", "quorum")
# In multiples of the plan's slice. Starting three clusters takes most of this part's time.
MEASURED, WARM_UP = 12, 2
MOST_RATIO = 1.3

Latencies = Mapping[str, Sequence[float]]
"""The seconds that each message of a topic took, by the topic's mode."""


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure three new clusters, one after another. Raises: NotHere: a peer is missing."""
    alone: dict[str, Sequence[float]] = {}
    for mode in MODES:
        say(f"a cluster in mode {mode}")
        alone |= await _run(base, plan, mode, {mode: {}})
    say("a cluster with both modes")
    mixed = await _run(base, plan, "object", {mode: {MODE: mode} for mode in MODES})
    return [_row(mode, mixed[mode], alone[mode]) for mode in MODES]


def _row(mode: str, mixed: Sequence[float], alone: Sequence[float]) -> Found:
    ours, limit = latency_figures(mixed), latency_figures(alone)
    what = f"A topic in mode `{mode}` beside one in the other mode, distant bucket, p50"
    return Found(
        goal=Goal(what, MOST_RATIO, "x"),
        value=ours["p50_ms"] / limit["p50_ms"],
        ours=f"{ours['p50_ms']:.1f} ms (p99 {ours['p99_ms']:.0f} ms)",
        limit=f"that mode alone: {limit['p50_ms']:.1f} ms (p99 {limit['p99_ms']:.0f} ms)",
    )


async def _run(
    base: str, plan: Plan, cluster_mode: str, topics: Mapping[str, dict[str, str]]
) -> Latencies:
    """Probe topics with these settings at the same time, each from a process of its own."""
    seconds = (WARM_UP + MEASURED) * plan.seconds
    loop, context = asyncio.get_running_loop(), multiprocessing.get_context("spawn")
    async with distant_cluster(base) as (store, members):
        if cluster_mode == "quorum":
            await use_quorum(store)
        address = members[0].kafka
        names = [await asyncio.to_thread(make_topic, address, one) for one in topics.values()]
        with ProcessPoolExecutor(len(names), context, end_with_parent) as pool:
            found = await asyncio.gather(
                *(loop.run_in_executor(pool, probe_topic, address, one, seconds) for one in names)
            )
    skipped = int(WARM_UP * plan.seconds * PROBE_RATE)
    return {mode: latencies[skipped:] for mode, latencies in zip(topics, found, strict=True)}
