"""How late a merge by ticks is after a leader's crash, on the model of a bucket."""

import asyncio

from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.merging import after_crashes, idle_puts_a_minute
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan

QUIET = Goal("a merge by ticks after an idle log's leader crashed, PUT 60 ms (model)", 5, " s")
BUSY = Goal("the same if the log had just been written", 5, " s")
REPEATED = Goal("the same after five crashes in a row", 5, " s")
AGREED = Goal("until the log's ticks agree with the clock again", 30, " s")
PUTS = Goal("PUTs that a reader of tick signals adds to an idle log", None, " a minute")

PUT_MS, MINUTES, LOGS = 60.0, 10, 2
LOADS = {QUIET: (1, True), BUSY: (1, False), REPEATED: (5, False)}


async def measure(_base: str, plan: Plan, say: Say) -> list[Found]:
    """Run each load with a seed for each pair, and report the worst."""
    distances = [Distance(put_ms=PUT_MS, seed=seed) for seed in range(plan.pairs)]
    found, agreed_s = [], 0.0
    for goal, (crashes, is_quiet) in LOADS.items():
        say(goal.what)
        runs = [
            await asyncio.to_thread(after_crashes, distance, crashes=crashes, is_quiet=is_quiet)
            for distance in distances
        ]
        found.append(Found(goal=goal, value=max(run.late_s for run in runs)))
        agreed_s = max(agreed_s, *(run.agreed_s for run in runs))
    say(PUTS.what)
    merged, alone = [
        await asyncio.to_thread(idle_puts_a_minute, distances[0], is_merged=one, minutes=MINUTES)
        for one in (True, False)
    ]
    limit = f"the cluster without a reader: {alone:.0f} a minute"
    added = Found(goal=PUTS, value=(merged - alone) / LOGS, limit=limit)
    return [*found, Found(goal=AGREED, value=agreed_s), added]
