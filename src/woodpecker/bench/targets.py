"""``bench targets``: what Woodpecker is to reach, measured in one go, as the table of docs/performance.md."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from statistics import median
from typing import NamedTuple

from woodpecker.bench import append, stream
from woodpecker.bench.append import AppendPlan, Say
from woodpecker.bench.figures import Slice
from woodpecker.bench.lone_entries import lone_entries
from woodpecker.bench.lone_requests import lone_requests
from woodpecker.bench.pairs import Plan, in_turn
from woodpecker.bench.report import Row
from woodpecker.bench.target import Target, open_target
from woodpecker.errors import InvalidRequest

RATE = 50_000.0
HEAD = ("| `bench ...` | what | measured | limit of the run | target |", "|---|---|---|---|---|")


class Goal(NamedTuple):
    """``unit`` "": a share of the limit, more is better; else less is better ("x": times the limit)."""

    command: str
    what: str
    target: float
    unit: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """One goal, measured. ``ours`` and ``limit``: the figures behind ``value``, for people."""

    goal: Goal
    value: float
    ours: str = ""
    limit: str = ""

    @property
    def is_met(self) -> bool:
        """Whether the target is reached."""
        goal = self.goal
        return self.value <= goal.target if goal.unit else self.value >= goal.target

    def line(self) -> str:
        """A row of the table in docs/performance.md."""
        goal = self.goal
        value = _text(self.value, goal.unit)
        measured = f"{self.ours}, {value}" if self.ours else value
        target = _text(goal.target, goal.unit) + ("" if self.is_met else ", missed")
        cells = (goal.command, goal.what, measured, self.limit, target)
        return "|" + "|".join(f" {cell} " if cell else " " for cell in cells) + "|"


SINGLE = Goal("`append --in-flight 1`", "`file`, 1 KiB, one at a time", 1.3, "x")
SIZES = {
    1024: Goal("`append --mode many`", "`file`, 1 KiB", 0.80),
    16_384: Goal("", "`file`, 16 KiB", 0.90),  # the same
    1 << 20: Goal("", "`file`, 1 MiB", 0.90),
}
SEALING = Goal(
    "`append --background --mode many --size 16384`", "`file`, 16 KiB, sealing meanwhile", 0.50
)
QUORUM = Goal("`append --nodes 3 --in-flight 1`", "`quorum`, 1 KiB, one at a time", 1.9, "x")
MANY = Goal("`targets`", "`quorum`, many logs, client's CPU", 45, " µs")
BATCHES = Goal("`stream`", "channel, batches", 0.67)
STEADY = Goal("`stream`", "channel, 50,000/s, p99", 8, " ms")
KAFKA = Goal("`targets`", "lone Kafka request, server's CPU", 150, " µs")


async def run(target: Target, plan: Plan, say: Say) -> list[Row]:
    """All goals, then the table. Raises: InvalidRequest: not a directory."""
    if target.directory is None or target.storage is not None or target.nodes is not None:
        raise InvalidRequest(
            "bench targets works in a directory: give --store DIR, without --nodes"
        )
    base, found = str(target.directory), list[Found]()
    for part in PARTS:
        found += await part(base, plan, say)
    rows = [Row(name=one.goal.what, figures={"value": one.value}, ratio=None) for one in found]
    table = [*HEAD, *(one.line() for one in found)]
    return rows + [Row(name=line, figures={}) for line in table]


async def _kafka(base: str, plan: Plan, say: Say) -> list[Found]:
    say("requests of Kafka's protocol")
    async with open_target(base) as target, lone_requests(target) as (take, _):
        found = await in_turn(
            {"ours": take}, _longer(plan), warm_up=("ours",), warm_up_s=plan.seconds
        )
    return [Found(goal=KAFKA, value=_micros(found["ours"], lambda one: one.servers_cpu_seconds))]


async def _quorum(base: str, plan: Plan, say: Say) -> list[Found]:
    async with open_target(base, nodes=3) as target:
        alone = await _alone(QUORUM, target, plan, say)
        say("many logs")
        return [alone, Found(goal=MANY, value=await _many_logs(target, plan))]


async def _file(base: str, plan: Plan, say: Say) -> list[Found]:
    async with open_target(base) as target:
        alone = await _alone(SINGLE, target, plan, say)
    async with open_target(base) as target:
        return [alone, *await _sizes(SIZES, target, AppendPlan(plan=plan), say)]


async def _sealing(base: str, plan: Plan, say: Say) -> list[Found]:
    async with open_target(base) as target:
        wanted = AppendPlan(plan=plan, background=True)
        return await _sizes({16_384: SEALING}, target, wanted, say)


async def _stream(base: str, plan: Plan, say: Say) -> list[Found]:
    wanted = stream.StreamPlan(plan=_longer(plan), rates=(RATE,), nats=False, signals_s=0.5)
    async with open_target(base) as target:
        rows = await stream.run(target, wanted, say)
    steady, batches = ([row for row in rows if word in row.name] for word in ("/s", "batches of"))
    ours, log = (row.figures["mb_s"] for row in batches)
    p99, log_p99 = (row.figures["p99_ms"] for row in steady[:2])
    return [
        Found(goal=BATCHES, value=ours / log, ours=f"{ours:,.0f} MB/s", limit=f"{log:,.0f} MB/s"),
        Found(goal=STEADY, value=p99, limit=f"log beneath {log_p99:.1f} ms"),
    ]


PARTS = (_kafka, _quorum, _file, _sealing, _stream)  # gRPC last: nothing starts after it


async def _alone(goal: Goal, target: Target, plan: Plan, say: Say) -> Found:
    """Latency of one append after the other, beside the bare write."""
    _, row = await append.run(target, AppendPlan(plan=plan, sizes=(), in_flight=(1,)), say)
    ours, limit = (f"{side['p50_ms']:.2f} ms" for side in (row.figures, row.limit))
    return Found(goal=goal, value=row.ratio or 0.0, ours=ours, limit=limit)


async def _sizes(
    goals: dict[int, Goal], target: Target, wanted: AppendPlan, say: Say
) -> list[Found]:
    """Throughput beside that of the disk."""
    wanted = replace(wanted, sizes=tuple(goals), modes=("many",), in_flight=())
    _, *rows = await append.run(target, wanted, say)
    found = []
    for goal, row in zip(goals.values(), rows, strict=True):
        ours, limit = (f"{side['mb_s']:,.0f} MB/s" for side in (row.figures, row.limit))
        found.append(Found(goal=goal, value=row.ratio or 0.0, ours=ours, limit=limit))
    return found


async def _many_logs(target: Target, plan: Plan) -> float:
    """Microseconds of this process for an entry, each in a log, and so in a block, of its own."""
    async with lone_entries(target) as rounds:
        found = await in_turn({"ours": rounds}, plan, warm_up=("ours",), warm_up_s=plan.seconds)
    return _micros(found["ours"], lambda one: one.cpu_seconds)


def _micros(slices: Sequence[Slice], cpu: Callable[[Slice], float]) -> float:
    return median(cpu(one) / one.entries * 1e6 for one in slices)


def _longer(plan: Plan) -> Plan:
    """Where a slice needs a moment to get going, or the system counts in hundredths of a second."""
    return replace(plan, seconds=2 * plan.seconds)


def _text(value: float, unit: str) -> str:
    return f"{value:.2f}" if not unit else f"{value:.{0 if value >= 20 else 1}f}{unit}"
