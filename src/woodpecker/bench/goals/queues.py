"""One work queue with ten workers, beside Redis streams and NATS JetStream with synced writes.

Every system has one server, one producer and ten workers, each in a process of its own. A job
counts when the server has confirmed its acknowledgement. Ratios are to the best peer in the row.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.machine import forget_peak, peak_rss_mb, rss_mb
from woodpecker.bench.append import Say
from woodpecker.bench.figures import Slice, latency_figures, pair_ratio, total
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Measure, Plan, in_turn
from woodpecker.bench.peers.base import NotHere
from woodpecker.bench.queues.board import WORKERS
from woodpecker.bench.queues.child import JOB_BYTES
from woodpecker.bench.queues.crew import (
    Crew,
    System,
    nats_systems,
    redis_systems,
    woodpecker_system,
)

PEERS = {"Redis": redis_systems, "NATS JetStream": nats_systems}
BATCH, PACED_RATE = 100, 500
# With the default plan of three slices of 0.8 s, each system gets ten seconds of each load.
FACTOR = 4.2
BACKLOG, BACKLOG_PER_SECOND = 1_000_000, 1_250_000
# The cache of the newest messages grows to its limit under any load, and would hide the queue.
SMALL_CACHE = f"WOODPECKER_STREAMING_TAIL_BYTES={32 << 20}"
SYNCED_NATS = "work queue"  # ends the name of the NATS stream that syncs acknowledgements
QUEUE = f"work queue, {WORKERS} workers"


@dataclass(frozen=True, slots=True)
class Compared:
    """The slices of one load by system, Woodpecker first, and the peers that are missing."""

    slices: Mapping[str, Sequence[Slice]]
    missing: Sequence[str]

    def beside(self, suffix: str) -> Compared:
        """Keep only the peers whose names end with ``suffix``."""
        ours, *peers = self.slices
        kept = [name for name in peers if name.endswith(suffix)]
        slices = {name: self.slices[name] for name in (ours, *kept)}
        return Compared(slices, () if kept else self.missing)

    def rate_row(self, what: str, target: float = 1.0) -> Found:
        """Return the row of the rates. The target applies only if every peer was measured."""
        goal = Goal(what, None if self.missing else target)
        return self._row(goal, _rate, max, "{:,.0f}", "/s")

    def latency_row(self, what: str, quantile: str, target: float | None = None) -> Found:
        """Return the row of one quantile of the latencies, such as ``p50``."""

        def figure(one: Slice) -> float:
            return latency_figures(one.latencies)[f"{quantile}_ms"]

        return self._row(Goal(f"{what} {quantile}", target, "x"), figure, min, "{:.1f}", " ms")

    def _row(
        self,
        goal: Goal,
        figure: Callable[[Slice], float],
        best_of: Callable[..., str],
        digits: str,
        unit: str,
    ) -> Found:
        ours, *peers = self.slices
        figures = {name: figure(total(slices)) for name, slices in self.slices.items()}
        texts = {name: digits.format(value) + unit for name, value in figures.items()}
        limit = "; ".join([*(f"{name}: {texts[name]}" for name in peers), *self.missing])
        if not peers:
            return Found(goal=Goal(goal.what, None, unit), value=figures[ours], limit=limit)
        best = best_of(peers, key=figures.get)
        ratio = pair_ratio(*(list(map(figure, self.slices[name])) for name in (ours, best)))
        return Found(goal=goal, value=ratio, ours=texts[ours], limit=limit)


def _rate(one: Slice) -> float:
    return one.entries / one.seconds


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure rates, latency and memory. A missing peer is named in each row."""
    with TemporaryDirectory(dir=base) as directory:
        rows = await _beside_peers(Path(directory), plan, say)
    with TemporaryDirectory(dir=base) as directory:
        say("a backlog")
        count = min(BACKLOG, round(BACKLOG_PER_SECOND * plan.seconds))
        return [*rows, await _memory(Path(directory), count)]


async def _beside_peers(directory: Path, plan: Plan, say: Say) -> list[Found]:
    slices = Plan(pairs=plan.pairs, seconds=FACTOR * plan.seconds)
    missing: list[str] = []

    async def compare(measures: Mapping[str, Measure]) -> Compared:
        taken = await in_turn(measures, slices, warm_up=[*measures], warm_up_s=plan.seconds / 2)
        return Compared(taken, missing)

    async with AsyncExitStack() as servers:
        systems = [await servers.enter_async_context(woodpecker_system(directory))]
        for name, start in PEERS.items():
            try:
                systems += await servers.enter_async_context(start(directory))
            except NotHere as error:
                missing.append(f"{name}: not measured: {error}")
        async with AsyncExitStack() as clients:
            say("batches")
            crews = {one.name: await _crew(one, BATCH, directory, clients) for one in systems}
            paced = await compare(
                {name: partial(crew.paced, PACED_RATE) for name, crew in crews.items()}
            )
            batched = await compare({name: crew.flood for name, crew in crews.items()})
        async with AsyncExitStack() as clients:
            say("single jobs")
            crews = {one.name: await _crew(one, 1, directory, clients) for one in systems}
            single = await compare({name: crew.flood for name, crew in crews.items()})
    latency = f"{QUEUE}, {PACED_RATE}/s, from send to worker,"
    return [
        batched.rate_row(f"{QUEUE}, jobs of {JOB_BYTES} bytes, batches and prefetch of {BATCH}"),
        single.rate_row(f"{QUEUE}, prefetch of 1, waiting for each acknowledgement"),
        paced.latency_row(latency, "p50"),
        paced.latency_row(latency, "p99"),
        paced.beside(SYNCED_NATS).latency_row(f"{latency} beside NATS,", "p99", 3),
        single.beside(SYNCED_NATS).rate_row(f"{QUEUE}, prefetch of 1, beside NATS", 2),
    ]


async def _crew(system: System, batch: int, directory: Path, stack: AsyncExitStack) -> Crew:
    crew = Crew(system, batch, directory, stack)
    await crew.start_producer()
    await crew.start_workers(range(WORKERS))
    return crew


async def _memory(directory: Path, count: int) -> Found:
    """Work off a backlog on a new server, while the worker with the oldest jobs hangs."""
    async with woodpecker_system(directory, SMALL_CACHE) as system, AsyncExitStack() as clients:
        crew = Crew(system, BATCH, directory, clients)
        await crew.start_producer()
        empty_mb = rss_mb(system.pid)
        forget_peak(system.pid)
        await crew.ask("fill", count // 4)
        quarter_mb = peak_rss_mb(system.pid)
        await crew.ask("fill", count - count // 4)
        filled_mb = peak_rss_mb(system.pid)
        await crew.start_hung_worker(0)
        await crew.start_workers(range(1, WORKERS))
        # This fails if the hung worker blocks more than its batch and its prefetch.
        await crew.ask("drain", 2 * BATCH)
        return Found(
            goal=Goal(
                f"{QUEUE}, one hangs, backlog of {count:,}, server's peak memory", None, " MB"
            ),
            value=peak_rss_mb(system.pid),
            limit=f"{empty_mb:.0f} MB empty, {quarter_mb:.0f} MB at a quarter of the backlog, "
            f"{filled_mb:.0f} MB before the workers start; cache of 32 MiB",
        )
