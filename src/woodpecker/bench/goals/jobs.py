"""What a single job costs, beside a Redis stream with synced writes.

Jobs are sent at a fixed rate to four workers, which are written as the manuals of both systems show:
with asyncio, and with an acknowledgement for each job.
"""

from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import cpu_seconds_of
from woodpecker.bench.append import Say
from woodpecker.bench.figures import Slice, pair_ratio
from woodpecker.bench.goals.queues import Compared
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan, in_turn
from woodpecker.bench.queues.crew import Crew, System, redis_systems, woodpecker_system

RATE, WORKERS, PREFETCH = 500, 4, 100
# In multiples of the plan's slice.
MEASURED, WARM_UP = 10, 3
JOB = f"a job at {RATE}/s with {WORKERS} workers,"


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure both in turn. Raises: NotHere: Redis is missing."""
    say(JOB)
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir=base)))
        (redis,) = await stack.enter_async_context(redis_systems(directory))
        ours = await stack.enter_async_context(woodpecker_system(directory))
        measures = {}
        for system, kind in ((ours, "native:PlainQueue"), (redis, "redis:AsyncRedisQueue")):
            crew = Crew(replace(system, kind=kind), PREFETCH, directory, stack)
            await crew.start_producer()
            await crew.start_workers(range(WORKERS))
            measures[system.name] = partial(_jobs, system, crew)
        slices = replace(plan, seconds=MEASURED * plan.seconds)
        taken = await in_turn(
            measures, slices, warm_up=[*measures], warm_up_s=WARM_UP * plan.seconds
        )
    our_us, redis_us = (
        [1e6 * one.servers_cpu_seconds / len(one.latencies) for one in side]
        for side in taken.values()
    )
    compared = Compared(taken, ())
    return [
        compared.latency_row(f"{JOB} from send to worker,", "p50", 1.6),
        compared.latency_row(f"{JOB} from send to worker,", "p99", 3),
        Found(
            goal=Goal(f"{JOB} the server's CPU time", 2.5, "x"),
            value=pair_ratio(our_us, redis_us),
            ours=f"{median(our_us):,.0f} µs",
            limit=f"{redis.name}: {median(redis_us):,.0f} µs",
        ),
    ]


async def _jobs(system: System, crew: Crew, seconds: float) -> Slice:
    before_s = cpu_seconds_of(system.pid)
    latencies = await crew.ask("independent", seconds, RATE)
    return Slice(latencies=latencies, servers_cpu_seconds=cpu_seconds_of(system.pid) - before_s)
