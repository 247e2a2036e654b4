"""The latency of a quiet topic beside busy ones, on three members in mode ``quorum``."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.bench.append import Say
from woodpecker.bench.distant.cluster import MEMBERS, DistantMember
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.processes import running
from woodpecker.bench.quiet_topic import Latencies, first_minute_row, median_ms, probe_under_load
from woodpecker.errors import Unavailable
from woodpecker.host.children import WOODPECKER

MEGABYTES_S = 3
QUIET = f"mode `quorum`, a quiet topic beside {MEGABYTES_S} MB/s"


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure a new cluster for each run. Raises: NotHere: librdkafka is missing."""
    runs = []
    for _ in range(plan.pairs):
        say(QUIET)
        with TemporaryDirectory(dir=base) as directory:
            runs.append(await _run(Path(directory), plan))
    p50_ms = median_ms((run.produce for run in runs), "p50_ms")
    return [
        Found(goal=Goal(f"{QUIET}, p50", None, " ms"), value=p50_ms),
        first_minute_row(QUIET, runs),
    ]


async def _run(directory: Path, plan: Plan) -> Latencies:
    store = str(directory / "store")
    members = [DistantMember(store, directory / str(number)) for number in range(MEMBERS)]
    async with AsyncExitStack() as stack:
        for member in members:
            stack.push_async_callback(member.stop)
        await asyncio.gather(*(member.start() for member in members))
        argv = [*WOODPECKER, "--store", store, "cluster", "mode", "quorum", "--yes"]
        async with running(argv) as command:
            if await command.wait():
                raise Unavailable("the cluster did not change its mode, for the reason above")
        return await probe_under_load(members[0].kafka, {}, plan, MEGABYTES_S)
