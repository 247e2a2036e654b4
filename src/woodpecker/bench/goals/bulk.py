"""The throughput of one log in the modes ``file`` and ``quorum``, beside that of bare writes."""

from __future__ import annotations

from woodpecker.bench import append
from woodpecker.bench.append import AppendPlan, Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target

# Each table maps the size of an entry to its goal.
FILE = {
    1024: Goal("`file`, 1 KiB, in bulk", 0.80),
    16_384: Goal("`file`, 16 KiB, in bulk", 0.90),
    1 << 20: Goal("`file`, 1 MiB, in bulk", 0.90),
}
SEALING = {16_384: Goal("`file`, 16 KiB, in bulk, while sealing", 0.50)}
QUORUM = {16_384: Goal("`quorum`, 16 KiB, in bulk", 0.80)}


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure each table of goals in a store of its own."""
    found = []
    for goals, nodes, seals in ((FILE, 0, False), (SEALING, 0, True), (QUORUM, 3, False)):
        wanted = AppendPlan(
            plan=plan, sizes=tuple(goals), modes=("many",), in_flight=(), background=seals
        )
        async with open_target(base, nodes=nodes) as target:
            _, *rows = await append.run(target, wanted, say)
        for goal, row in zip(goals.values(), rows, strict=True):
            ours, limit = (f"{side['mb_s']:,.0f} MB/s" for side in (row.figures, row.limit))
            found.append(Found(goal=goal, value=row.ratio or 0.0, ours=ours, limit=limit))
    return found
