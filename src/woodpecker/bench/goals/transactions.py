"""Kafka transactions on a directory beside a synced Kafka, and on a distant bucket."""

from collections.abc import Sequence
from statistics import median

from woodpecker.bench.append import Say
from woodpecker.bench.figures import Slice, total
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import FORCED, OURS
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target
from woodpecker.bench.transactions import (
    BARE_PUT,
    DISTANT,
    PACED,
    PARALLEL,
    PUT_MS,
    SERIAL,
    compare,
    rate_of,
    ratio_of,
)

STORE_LABELS = {OURS: "directory", DISTANT: f"PUT {PUT_MS:.0f} ms"}
# For each system: whom its commit latency is compared with, and the multiple that is allowed.
LATENCIES = {OURS: (FORCED, 1.5), DISTANT: (BARE_PUT, None)}
# Kafka is warmed for this many slices. After a shorter time, its JVM is still compiling.
WARM_UP_SLICES = 30


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure latencies and rates. Raises: NotHere: Java or librdkafka is missing."""
    async with open_target(base) as target:
        results = await compare(target, plan, say, warm_up_s=WARM_UP_SLICES * plan.seconds)
    rows, paced = [], results[PACED]
    for system, store_label in STORE_LABELS.items():
        peer, most = LATENCIES[system]
        rows.append(
            Found(
                goal=Goal(
                    f"Kafka transaction on 4 partitions, {store_label}, commit p50", most, "x"
                ),
                value=ratio_of(PACED, paced[system], paced[peer]),
                ours=_p50(paced[system]),
                limit=f"{peer} {_p50(paced[peer])}",
            )
        )
        rows += [
            Found(
                goal=Goal(f"Kafka transactions, {store_label}, {load.name}", None, " commits/s"),
                value=rate_of(results[load][system]),
                limit=f"{FORCED} {rate_of(results[load][FORCED]):,.0f} commits/s",
            )
            for load in (SERIAL, PARALLEL)
        ]
    return rows


def _p50(slices: Sequence[Slice]) -> str:
    return f"{median(total(slices).latencies) * 1000:.1f} ms"
