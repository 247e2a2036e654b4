"""Keyed messages on many partitions, from producer to consumer group, beside a warmed Kafka."""

from __future__ import annotations

from dataclasses import replace

from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.kafka import CACHED, OURS
from woodpecker.bench.keyed.run import CLIENTS, Compared, KeyedPlan, compare
from woodpecker.bench.pairs import Plan
from woodpecker.bench.target import open_target

# The multiples of Kafka's figures that are allowed, by partitions and rate.
TARGETS: dict[tuple[int, float], dict[str, float]] = {
    (32, 500): {"cores": 1.2, "p50_ms": 1.5, "p99_ms": 1.5},
    (32, 2000): {"p50_ms": 3.0},
    (512, 500): {"p50_ms": 2.0, "p99_ms": 1.0},
}
BACKLOG_LOAD, BACKLOG_PERCENT = (32, 2000), 1.0
NAMES = {"cores": "server's CPU", "p50_ms": "p50", "p99_ms": "p99"}


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure each load with both clients. Raises: NotHere: Java or librdkafka is missing."""
    wanted = KeyedPlan(
        # A slice should include one of the group's commits, which come every 5 s.
        plan=replace(plan, seconds=6.25 * plan.seconds),
        loads={
            partitions: [at for of, at in TARGETS if of == partitions] for partitions, _ in TARGETS
        },
        clients=CLIENTS,
        warm_up_s=6.25 * plan.seconds,
        # After a shorter time, Kafka's JVM is still compiling.
        peer_warm_up_s=50 * plan.seconds,
    )
    async with open_target(base) as target:
        return [row for one in await compare(target, wanted, say) for row in _rows(one)]


def _rows(one: Compared) -> list[Found]:
    load = f"{one.rate:,.0f}/s keyed, {one.partitions} partitions, {one.client}"
    ours, kafka = one.figures(OURS), one.figures(CACHED)
    rows = [
        Found(
            goal=Goal(f"{load}, {NAMES[figure]}", most, "x"),
            value=one.ratio(figure),
            ours=_text(ours, figure),
            limit=f"Kafka {_text(kafka, figure)}",
        )
        for figure, most in TARGETS[one.partitions, one.rate].items()
    ]
    if (one.partitions, one.rate) == BACKLOG_LOAD:
        ours_percent, kafka_percent = (max(0.0, 100 * of["backlog_growth"]) for of in (ours, kafka))
        goal = Goal(f"{load}, share that adds to the backlog", BACKLOG_PERCENT, " %")
        rows.append(Found(goal=goal, value=ours_percent, limit=f"Kafka {kafka_percent:.1f} %"))
    return rows


def _text(figures: dict[str, float], figure: str) -> str:
    value = figures.get(figure, 0.0)
    return f"{value:.2f} cores" if figure == "cores" else f"{value:.1f} ms"
