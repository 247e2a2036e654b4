"""A channel's capacity, and its latency at half of that, beside the log beneath."""

from __future__ import annotations

from dataclasses import replace

from woodpecker.bench import stream
from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target

BATCHES = Goal("channel, 1 KiB, in batches", 0.5)
LATENCY = Goal("channel, 1 KiB sent one by one at half its capacity, p99", None, " ms")


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure from a producer to a consumer, through ``woodpecker up``."""
    # A slice of a stream needs a moment to get going.
    wanted = stream.StreamPlan(plan=replace(plan, seconds=2 * plan.seconds))
    async with open_target(base) as target:
        batches, steady = await stream.at_half_capacity(target, wanted, say)
    ours, log = (row.figures["mb_s"] for row in batches)
    channel, beneath = (row.figures for row in steady)
    return [
        Found(goal=BATCHES, value=ours / log, ours=f"{ours:,.0f} MB/s", limit=f"{log:,.0f} MB/s"),
        Found(
            goal=LATENCY,
            value=channel["p99_ms"],
            ours=f"{channel['asked_s']:,.0f}/s, p50 {channel['p50_ms']:.1f} ms",
            limit=f"p50 {beneath['p50_ms']:.1f} ms, p99 {beneath['p99_ms']:.1f} ms",
        ),
    ]
