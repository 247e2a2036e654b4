"""The measurements behind the tables. Each calls an existing benchmark, and returns its runs.

A run is a dictionary of figures. A benchmark that fails or lacks a peer raises an error.
"""

import importlib
import os
import re
from argparse import Namespace
from contextlib import AsyncExitStack, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.figures import programs
from benchmarks.figures.results import Failed
from benchmarks.lasting import compare
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, cheap_bucket
from benchmarks.lasting.cases import CASES, KAFKA_WARM_UP_S, Case
from benchmarks.round_trips import __main__ as round_trips
from tests.kafka import settings_table

from woodpecker.bench import overview
from woodpecker.bench.distant.server import distant_server
from woodpecker.bench.goals import bill, database, queues, replicas, small_requests
from woodpecker.bench.keyed.run import CLIENTS, KeyedPlan, started_servers
from woodpecker.bench.lasting.plan import LOADS
from woodpecker.bench.pairs import Plan
from woodpecker.bench.servers import started
from woodpecker.bench.stopping import run_benchmark
from woodpecker.bench.target import open_target

ROUNDS = 3
JAVA_WARM_UP_S = 60  # before each figure of one log
USUAL_WARM_UP_S = 100  # only for the estimates of --list
# Four producers of librdkafka at this rate leave Kafka too little of two cores for a fair figure.
SMALL_LOADS = [load for load in small_requests.LOADS if not load.bystander_target_ms]
WAITS = {
    1: ("busy_send_and_wait", "steady", "busy_commit", "transaction", "busy_transaction"),
    3: ("recommended", "idempotent", "busy_transaction"),
}
BILLS = {
    "defaults": (),
    "limited": ("--max-cost-per-month", str(bill.LIMIT)),
}


@dataclass(frozen=True)
class Lasting:
    """Runs of ``bench lasting`` on one of the systems of ``compare.py``."""

    case: Case
    system: str
    rounds: int = 1

    @property
    def takes_s(self):
        is_peer = self.system in compare.PEERS
        warm_up_s = min(self.case.kafka_warm_up_s, USUAL_WARM_UP_S)
        return self.rounds * (self.case.seconds + (15 + warm_up_s if is_peer else 10))

    def settings(self, scale):
        keep_bytes = self.case.keep_bytes and int(self.case.keep_bytes * scale)
        return {"seconds": self.case.seconds * scale, "keep_bytes": keep_bytes}

    def measure(self, scale):
        if GO is None and not self.case.is_on_disk:
            raise Failed(NEEDS_GO)
        os.environ.update(KEYS)
        warm_up_s = self.case.kafka_warm_up_s * scale
        case = replace(self.case, **self.settings(scale), kafka_warm_up_s=warm_up_s)
        store = cheap_bucket(memory_mb=int(case.bucket_memory_mb() * min(scale, 1)))
        with nullcontext() if case.is_on_disk else store as bucket:
            rounds = range(self.rounds if scale >= 1 else 1)
            return self.taken([compare.run_once(case, self.system, bucket, None) for _ in rounds])

    def taken(self, runs):
        """Returns what is kept of runs in the format of ``compare.py``."""
        # The median of the others would hide that the load is not safe at this rate.
        if errors := [error for run in runs for error in run["errors"]]:
            raise Failed("; ".join(errors))
        return {
            "runs": [run["figures"] for run in runs],
            "notes": [note for run in runs for note in run["notes"]],
        }


@dataclass(frozen=True)
class Burst:
    """One run of ``work(directory, seconds, scale)``. ``takes_s`` is an estimate for two cores."""

    work: object
    seconds: float
    takes_s: float

    def settings(self, scale):
        return {"seconds": self.seconds * scale}

    def measure(self, scale):
        with TemporaryDirectory() as directory:
            work = self.work(directory, self.seconds * scale, scale)
            figures = run_benchmark(work, importlib.import_module("uvloop").new_event_loop)
        return {"runs": [figures], "notes": []}


def number_in(text, after=""):
    """Returns a figure that a part of ``bench targets`` reports only as text."""
    if (found := re.match(rf"{after}(\d[\d,.]*)", text)) is None:
        raise Failed(f"a figure is missing: {text!r}")
    return float(found[1].replace(",", ""))


async def one_log(part, directory, seconds, scale):
    async with open_target(directory) as target:
        plan = Plan(pairs=1, seconds=seconds)
        warm_up_s = JAVA_WARM_UP_S * scale
        rows = await overview.run(target, print, plan=plan, java_warm_up_s=warm_up_s, only=[part])
    figures = {}
    for row in rows:
        if not row.figures:
            raise Failed(row.name)
        prefix = "unsynced_" if row.name.endswith("not synced") else ""
        figures |= {prefix + name: value for name, value in row.figures.items()}
    return figures


async def small(directory, seconds, _scale):
    plan, figures = Plan(pairs=1, seconds=seconds / small_requests.SLICE), {}
    warm_up_s = small_requests.PEER_WARM_UP * plan.seconds
    wanted = KeyedPlan(plan=plan, loads={}, clients=CLIENTS, warm_up_s=0, peer_warm_up_s=warm_up_s)
    async with started_servers(Path(directory), wanted, print) as servers:
        for number, load in enumerate(SMALL_LOADS):
            found = await small_requests._compare(str(load), load, servers, plan)
            for name, one in zip(("p50_ms", "p99_ms", "cores"), found, strict=True):
                figures[f"{name}_{number}"] = one.value
                figures[f"kafka_{name}_{number}"] = number_in(one.limit, after="Kafka ")
    return figures | {"warm_up_s": warm_up_s * len(CLIENTS)}


async def waits(members, _directory, seconds, _scale):
    options, figures = Namespace(away_ms=3, seconds=seconds), {}
    async with started("seaweed") as place, AsyncExitStack() as stack:
        service = await round_trips.start(stack, place.store, round_trips.ROOT, members, options)
        # The unit runs its load three times.
        service.loads.seconds = seconds / 2
        unit_s, _ = await service.measure("one_put")
        service.loads.seconds = seconds
        for name in WAITS[members]:
            wait_s, _ = await service.measure(name)
            figures |= {f"{name}_ms": 1000 * wait_s, f"{name}_puts": wait_s / unit_s}
    return figures | {"one_put_ms": 1000 * unit_s}


async def producers(directory, seconds, _scale):
    # Some of the producers take only whole seconds.
    options, figures = Namespace(seconds=max(1, round(seconds)), notices=False), {}
    async with distant_server(directory) as server:
        await settings_table.create_topics(server)
        for number, (client, settings) in enumerate(settings_table.ROWS):
            command = await settings_table.command_of(client, directory)
            mb_s, wait_ms = await settings_table.measure(server, [], command, settings, options)
            figures |= {f"mb_s_{number}": mb_s, f"p50_ms_{number}": wait_ms}
    return figures


async def reads(directory, seconds, _scale):
    many, lone, _, read = await database.measure(directory, Plan(pairs=1, seconds=seconds), print)
    return {
        "barriers_s": many.value,
        "barrier_ms": lone.value,
        "read_ms": number_in(read.ours),
        "write_ms": number_in(read.limit),
    }


async def restarts(directory, seconds, _scale):
    rate, restart, memory = await replicas.measure(directory, Plan(pairs=3, seconds=seconds), print)
    return {
        "backlog_mb": replicas.BACKLOG_MB * seconds,
        "mb_s": number_in(rate.ours),
        "batches_mb_s": number_in(rate.limit),
        "state_mb": replicas.STATE_MB * seconds,
        "restart_s": restart.value,
        "beyond_mb": memory.value,
    }


async def jobs(directory, seconds, _scale):
    plan, figures = Plan(pairs=2, seconds=seconds / queues.FACTOR), {}
    found = await queues._beside_peers(Path(directory), plan, print)
    for name, one in zip(("batched_s", "single_s", "p50_ms", "p99_ms"), found, strict=False):
        figures[f"redis_{name}"] = number_in(one.limit, after=r"Redis [\d.]+: ")
        figures[name] = number_in(one.ours)
    return figures


async def cost(flags, directory, seconds, _scale):
    async with bill._cluster(directory, flags) as cluster:
        # Under a limit, the service first has to learn how many logs are busy.
        await cluster.take(seconds if flags == BILLS["limited"] else seconds / 5, seconds)
    latencies = {f"{name}_ms": cluster.latency_ms(name) for name in ("p50", "p99")}
    return {"usd": cluster.cost, **latencies}


def _offered(mb_s, **changes):
    steady = CASES["steady-bucket"]
    load = replace(steady.load, mb_s=mb_s)
    return Lasting(replace(steady, load=load, seconds=36, **changes), "new")


JAVA_TAKES_S = {"kafka": 295, "pulsar": 180}
# These are the parts that `--runs` can take over.
COMPARED = {
    f"{name}/{system}": Lasting(case, system, ROUNDS)
    for name, case in CASES.items()
    for system in compare.systems_of(case, ("new", *compare.PEERS, "joining"))
}
PARTS = {
    **COMPARED,
    **{
        f"log/{part}": Burst(partial(one_log, part), 15, JAVA_TAKES_S.get(part, 29))
        for part in overview.PARTS
    },
    # This rate would not fill the topic in time.
    "offered/25": _offered(25, keep_bytes=None),
    "offered/175": _offered(175),
    "small/all": Burst(small, 4, 205),
    "waits/1": Burst(partial(waits, 1), 5, 60),
    "waits/3": Burst(partial(waits, 3), 5, 55),
    "producers/all": Burst(producers, 3, 85),
    **{
        f"{unit}/{system}": Lasting(
            Case(LOADS[unit], seconds, kafka_warm_up_s=KAFKA_WARM_UP_S), system
        )
        for unit in ("commits", "transactions")
        for system, seconds in (("new", 36), ("anchor", 60), ("synced", 60))
    },
    "database/reads": Burst(reads, 1, 55),
    "database/restarts": Burst(restarts, 1, 40),
    "database/jobs": Burst(jobs, 2, 42),
    **{f"cost/{name}": Burst(partial(cost, flags), 10, 42) for name, flags in BILLS.items()},
    **programs.PARTS,
}
