"""How the costs of three members grow from 10,000 to 100,000 partitions, on the model of a bucket."""

from __future__ import annotations

import asyncio
from functools import partial

from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.server import PUT_MS
from woodpecker.bench.distant.topics import (
    PARTITIONS_A_TOPIC,
    PartitionCosts,
    partition_costs,
    scaled,
)
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan

FEW_TOPICS, FACTOR = 100, 10
# The targets are linear growth and no growth. Both allow a tenth for the spread between runs.
LINEAR, CONSTANT = 1.1 * FACTOR, 1.1


async def measure(_base: str, plan: Plan, say: Say) -> list[Found]:
    """Run the same steps with two numbers of partitions, and compare their costs."""
    topics = scaled(FEW_TOPICS, plan)
    count = topics * PARTITIONS_A_TOPIC
    few, many = await _costs(topics, say), await _costs(FACTOR * topics, say)

    def growth(what: str, field: str, form: str, target: float = LINEAR) -> Found:
        small, large = getattr(few, field), getattr(many, field)
        ours, limit = form.format(large), f"{count:,} partitions: {form.format(small)}"
        return Found(goal=Goal(what, target, "x"), value=large / small, ours=ours, limit=limit)

    title = f"{FACTOR * count:,} partitions on three members, PUT 60 ms (model)"
    return [
        growth(f"{title}: creating them", "create_s", "{:.0f} s"),
        growth("from a restart until each has taken a message", "restart_s", "{:.0f} s"),
        growth("CPU time of the whole run", "cpu_s", "{:.0f} s"),
        growth("memory blocks held by the idle members and the model", "allocations", "{:,}"),
        growth("memory of the whole process", "rss_mb", "{:,.0f} MB"),
        growth("requests of the idle members", "idle_requests_s", "{:.2f} a second", CONSTANT),
    ]


async def _costs(topics: int, say: Say) -> PartitionCosts:
    say(f"{topics * PARTITIONS_A_TOPIC:,} partitions")
    work = partial(partition_costs, topics=topics)
    return await asyncio.to_thread(run_model, work, Distance(put_ms=PUT_MS))
