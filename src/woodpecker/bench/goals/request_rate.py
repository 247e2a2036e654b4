"""How many Produce requests one server process takes in a second, with one message in each."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.bench.append import Say
from woodpecker.bench.goals.small_requests import PARTITIONS, SIZE_BYTES, SLICE
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import woodpecker_server
from woodpecker.bench.keyed.clients import keyed_figures, keyed_load
from woodpecker.bench.pairs import Plan

RATES = range(2_500, 40_001, 2_500)
# A rate is served if the reader keeps up with it and the messages are not held back for long.
MOST_BACKLOG_GROWTH, MOST_P99_MS = 0.02, 200


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Raise the rate until the server falls behind. Raises: NotHere: librdkafka is missing."""
    served, rows = 0, []
    with TemporaryDirectory(dir=base) as directory:
        async with woodpecker_server(Path(directory)) as (address, pid), keyed_load(
            address, client="librdkafka", partitions=PARTITIONS, size_bytes=SIZE_BYTES, pids=[pid],
            settings=["batch.num.messages=1"],
        ) as clients:  # fmt: skip
            await clients.take(plan.seconds, rate=RATES[0])
            for rate in RATES:
                say(f"{rate:,} requests a second")
                taken = [
                    await clients.take(SLICE * plan.seconds, rate=rate) for _ in range(plan.pairs)
                ]
                figures = keyed_figures(taken)
                goal = Goal(f"{rate:,} Produce requests a second, p99", None, " ms")
                rows.append(Found(goal=goal, value=figures["p99_ms"]))
                is_late = figures["p99_ms"] > MOST_P99_MS
                if is_late or figures["backlog_growth"] > MOST_BACKLOG_GROWTH:
                    break
                served = rate
    if served:
        rows.append(Found(goal=Goal("highest rate of Produce requests", None, "/s"), value=served))
    return rows
