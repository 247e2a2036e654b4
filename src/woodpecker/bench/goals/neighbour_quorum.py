"""The latency of a quiet topic beside busy ones, on three members in mode ``quorum``."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.bench.append import Say
from woodpecker.bench.distant.cluster import quorum_cluster
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.quiet_topic import first_minute_row, median_ms, probe_under_load

MEGABYTES_S = 3
QUIET = f"mode `quorum`, a quiet topic beside {MEGABYTES_S} MB/s"


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure a new cluster for each run. Raises: NotHere: librdkafka is missing."""
    runs = []
    for _ in range(plan.pairs):
        say(QUIET)
        with TemporaryDirectory(dir=base) as directory:
            async with quorum_cluster(Path(directory)) as members:
                runs.append(await probe_under_load(members[0].kafka, {}, plan, MEGABYTES_S))
    p50_ms = median_ms((run.produce for run in runs), "p50_ms")
    return [
        Found(goal=Goal(f"{QUIET}, p50", None, " ms"), value=p50_ms),
        first_minute_row(QUIET, runs),
    ]
