"""What three members pay for a light keyed load: by default, on 16 logs, and under a limit."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.app.client import connect
from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import now
from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import cost_per_month, steady_cost
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.proxy import DelayedBucket, delayed
from woodpecker.bench.figures import latency_figures
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.keyed.clients import KeyedLoad, keyed_load
from woodpecker.bench.pairs import Plan
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.bench.servers import started
from woodpecker.streaming.codec.records import PCHANNELS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS

LIMIT = 200
COST = Goal("three members, 200/s keyed, PUT 60 ms, defaults, metadata elsewhere", 650, "$ a month")
LATENCY = Goal("the same, p50 against 16 logs", 1, "x")
MODEL = Goal(
    "three members, 200/s, defaults, metadata in the bucket, native producers (model)",
    650,
    "$ a month",
)
LIMITED = Goal(f"the same with `--max-cost-per-month {LIMIT}`, deviation", 10, " %")
LIMITED_P99 = Goal("the same, p99", 1000, " ms")

MEMBERS, PARTITIONS, RATE, PUT_MS = 3, 32, 200.0, 60.0
# How many times as long as the plan's slices a cost is counted. Before that, a limited service gets
# as long again to learn how many logs are busy.
FACTOR = 12
BALANCE_S, POLL_S = 90.0, 0.2


@dataclass(slots=True)
class _Cluster:
    """Three running members with their clients, and what has been measured on them."""

    bucket: DelayedBucket
    load: KeyedLoad
    costs: list[float] = field(default_factory=list)
    latencies: list[float] = field(default_factory=list)

    async def take(self, settle_s: float, seconds: float) -> None:
        """Count the requests and the latencies of the last ``seconds`` of one stretch of load."""

        async def count() -> float:
            await asyncio.sleep(settle_s)
            before, begun = await self.bucket.traffic(), now()
            await asyncio.sleep(seconds)
            return cost_per_month(await self.bucket.traffic() - before, now() - begun)

        cost, done = await asyncio.gather(count(), self.load.take(settle_s + seconds, rate=RATE))
        self.costs.append(cost)
        self.latencies += done.latencies[int(settle_s * RATE) :]

    @property
    def cost(self) -> float:
        return median(self.costs)

    def latency_ms(self, name: str) -> float:
        return latency_figures(self.latencies)[f"{name}_ms"]


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Run three clusters side by side, and load them in turn with librdkafka."""
    seconds = FACTOR * plan.seconds
    async with AsyncExitStack() as stack:
        say("starting three clusters")
        usual, wide, limited = [
            await stack.enter_async_context(_cluster(base, flags))
            for flags in ((), ("--pchannels", "16"), ("--max-cost-per-month", str(LIMIT)))
        ]
        for _ in range(plan.pairs):
            await wide.take(plan.seconds, seconds)
            await usual.take(plan.seconds, seconds)
            await limited.take(seconds, seconds)
    say("the model")
    model, wide_model = [
        await asyncio.to_thread(_on_the_model, pchannels, 6 * seconds) for pchannels in (None, 16)
    ]
    p50, wide_p50 = usual.latency_ms("p50"), wide.latency_ms("p50")
    return [
        Found(goal=COST, value=usual.cost, limit=f"16 logs: ${wide.cost:,.0f}"),
        Found(
            goal=LATENCY,
            value=p50 / wide_p50,
            ours=f"{p50:.0f} ms (p99 {usual.latency_ms('p99'):.0f})",
            limit=f"{wide_p50:.0f} ms (p99 {wide.latency_ms('p99'):.0f})",
        ),
        Found(
            goal=LIMITED, value=100 * abs(limited.cost / LIMIT - 1), ours=f"${limited.cost:,.0f}"
        ),
        Found(
            goal=LIMITED_P99,
            value=limited.latency_ms("p99"),
            ours=f"p50 {limited.latency_ms('p50'):.0f} ms",
        ),
        Found(goal=MODEL, value=model, limit=f"16 logs: ${wide_model:,.0f}"),
    ]


def _on_the_model(pchannels: int | None, seconds: float) -> float:
    settings = replace(DEFAULTS, pchannels=pchannels)
    work = partial(steady_cost, settings=settings, seconds=seconds, rate=RATE)
    return run_model(work, Distance(put_ms=PUT_MS))


@asynccontextmanager
async def _cluster(base: str, flags: Sequence[str]) -> AsyncIterator[_Cluster]:
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(dir=base)))
        place = await stack.enter_async_context(started("localbucket"))
        assert place.storage is not None
        bucket = await stack.enter_async_context(delayed(place.storage, Distance(put_ms=PUT_MS)))
        # This server has no compare-and-swap, so the metadata stays in a directory.
        metadata = (directory / "metadata").absolute().as_uri()
        store = await stack.enter_async_context(
            connect(bucket.url, metadata=metadata, background=False)
        )
        up = [*WOODPECKER, "up", "--store", bucket.url, *flags]
        kafka_ports = [free_port() for _ in range(MEMBERS)]
        for kafka in kafka_ports:
            ports = ("--advertise", HOST, "--port", str(free_port()), "--kafka", f"{HOST}:{kafka}")
            argv = [*up, "--metadata", metadata, *ports]
            await stack.enter_async_context(serving(argv, kafka, directory / f"{kafka}.log"))
        await _until_all_serve(
            StreamRecords(store.environment.catalog.store, store.environment.runtime)
        )
        load = keyed_load(f"{HOST}:{kafka_ports[0]}", client="librdkafka", partitions=PARTITIONS)
        yield _Cluster(bucket, await stack.enter_async_context(load))


async def _until_all_serve(records: StreamRecords) -> None:
    """Wait until the logs are spread evenly over the members."""
    async with asyncio.timeout(BALANCE_S):
        while True:
            found = [stored.record for stored in (await records.all(PCHANNELS)).values()]
            owners = [each.owner.node for each in found if each.owner and each.state == "assigned"]
            counts = [owners.count(owner) for owner in set(owners)]
            is_spread = len(counts) == MEMBERS and min(counts) >= len(found) / MEMBERS / 2
            if is_spread and len(owners) == len(found):
                return
            await asyncio.sleep(POLL_S)
