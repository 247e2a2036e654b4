"""What a sharded database waits for on the distant bucket: reads, barriers and a dead writer."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from statistics import median
from time import perf_counter

from woodpecker.app import client as stores
from woodpecker.app.streaming import connect
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.append import Say
from woodpecker.bench.distant.broadcasts import PARTITIONS, barrier_costs
from woodpecker.bench.distant.cluster import distant_cluster, use_quorum
from woodpecker.bench.distant.model import run_model
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.processes import running
from woodpecker.errors import Unavailable

READ = Goal("`catch_up` in mode `quorum` while its logs are written, p50, beside a write", 2, "x")
BARRIERS = Goal("barriers from 64 callers to one channel (model)", 40, "/s")
LONE = Goal("a lone barrier (model)", None, " ms")
DEAD = Goal("until a dead writer's last entry is readable, the longest", 20, " s")

CALLERS, EACH = 64, 20
MEASURED_S, PAUSE_S = 5, 0.01  # the first is in multiples of the plan's slice
ENTRIES, POLL_S, PATIENCE_S = 100, 0.1, 120.0
ROW = bytes(512)
# It dies before it can tell the journals that its last entry is acknowledged.
WRITER = f"""
import os, sys, woodpecker
with woodpecker.blocking.connect(sys.argv[1]) as client:
    writer = client.create_log(sys.argv[2]).open_writer()
    for _ in range({ENTRIES}):
        writer.append(b"entry")
    os._exit(0)
"""


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure barriers on the model, and the rest on three members. Raises: NotHere."""
    say("barriers")
    many, lone = [
        await asyncio.to_thread(run_model, partial(barrier_costs, callers=callers, each=EACH))
        for callers in (CALLERS, 1)
    ]
    found = [
        Found(goal=BARRIERS, value=many.barriers_s),
        Found(goal=LONE, value=lone.median_s * 1e3),
    ]
    async with distant_cluster(base) as (store, members):
        await use_quorum(store)
        say("a dead writer")
        url = f"wp://{members[0].journal}"
        waits = [await _after_death(url, f"dead-{turn}") for turn in range(plan.pairs)]
        say("consistent reads")
        return [*found, Found(goal=DEAD, value=max(waits)), await _reads(members[0].address, plan)]


async def _after_death(url: str, name: str) -> float:
    async with running([sys.executable, "-c", WRITER, url, name]) as writer:
        if await writer.wait():
            raise Unavailable("the writer has failed, for the reason above")
    died = perf_counter()
    async with stores.connect(url) as store:
        log = await store.open_log(name)
        while await log.tail() < ENTRIES and perf_counter() < died + PATIENCE_S:  # noqa: ASYNC110  it measures
            await asyncio.sleep(POLL_S)
    return perf_counter() - died


async def _reads(address: str, plan: Plan) -> Found:
    async with connect(address) as client:
        channel = await client.create_channel("rows", partitions=PARTITIONS)
        async with channel.producer() as producer, channel.replica(lambda _: None) as replica:
            writes, reads = list[float](), list[float]()

            async def write() -> None:
                await producer.send(ROW, key=b"%d" % len(writes))

            loops = [
                asyncio.ensure_future(_repeat(call, waits))
                for call, waits in ((write, writes), (replica.catch_up, reads))
            ]
            ended, _ = await asyncio.wait(loops, timeout=1 + MEASURED_S * plan.seconds * plan.pairs)
            await cancel_and_wait(*loops)
            for failed in ended:
                failed.result()
    read_ms, write_ms = median(reads) * 1000, median(writes) * 1000
    return Found(
        goal=READ, value=read_ms / write_ms, ours=f"{read_ms:.1f} ms", limit=f"{write_ms:.1f} ms"
    )


async def _repeat(call: Callable[[], Awaitable[object]], waits: list[float]) -> None:
    while True:
        began = perf_counter()
        await call()
        waits.append(perf_counter() - began)
        await asyncio.sleep(PAUSE_S)
