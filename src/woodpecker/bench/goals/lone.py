"""The latency of one append after the other, beside the bare write."""

from __future__ import annotations

from woodpecker.bench import append
from woodpecker.bench.append import AppendPlan, Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target

GOALS_BY_NODES = {
    0: Goal("`file`, 1 KiB, one at a time, p50", 1.5, "x"),
    3: Goal("`quorum`, 1 KiB, one at a time, p50", 2.5, "x"),
}


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure the modes ``file`` and ``quorum``."""
    wanted = AppendPlan(plan=plan, sizes=(), in_flight=(1,), background=True)
    found = []
    for nodes, goal in GOALS_BY_NODES.items():
        async with open_target(base, nodes=nodes) as target:
            _, row = await append.run(target, wanted, say)
        ours, limit = (f"{side['p50_ms']:.2f} ms" for side in (row.figures, row.limit))
        found.append(Found(goal=goal, value=row.ratio or 0.0, ours=ours, limit=limit))
    return found
