"""How long `cluster rebalance` delays a Kafka producer on the distant bucket, and what it achieves.

A topic is created on one worker, and the server is restarted with three. The topic is filled just
before the split, so the archive may still be behind.
"""

from __future__ import annotations

import asyncio
from asyncio.subprocess import DEVNULL
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from os import urandom
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds_of
from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import distant_store
from woodpecker.bench.distant.steady import PATIENCE_S, SteadyProducer
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.goals.workers import worker_pids
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port, running, serving
from woodpecker.errors import Unavailable

PAUSE = Goal("rebalance from 1 process to 3, PUT 60 ms, longest Kafka acknowledgement", 4, " s")
SMALLEST = Goal("afterwards, the smallest share of CPU time", 0.25)
LARGEST = Goal("afterwards, the largest share of CPU time", 50, "%")

WORKERS, PARTITIONS, RATE = 3, 12, 500.0
USUAL_MEGABYTES, FILL_BYTES = 100, 100_000
SHARES_S = 4.0


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Rebalance once under a steady load. The plan's megabytes are the size of the topic."""
    megabytes = plan.megabytes or USUAL_MEGABYTES
    async with distant_store() as bucket:
        async with _server(base, bucket.url, 1) as (address, _):
            topic = await asyncio.to_thread(make_topic, address, {}, PARTITIONS)
            # Otherwise the cluster might split the log before the command does.
            await _run(bucket.url, "assignment", "policy", "--no-balance")
        async with _server(base, bucket.url, WORKERS) as (address, pids):
            say("filling the topic")
            await asyncio.to_thread(_fill, address, topic, megabytes)
            producer = SteadyProducer(address, topic, PARTITIONS, RATE)
            async with producer.sending():
                await producer.settle(leaders=1)
                before = await _shares(pids)
                usual, first = median(producer.delays), len(producer.delays)
                say("rebalancing")
                await _run(bucket.url, "cluster", "rebalance")
                await producer.settle(leaders=WORKERS)
                after = await _shares(pids)
    longest, limit = max(producer.delays[first:]), f"p50 before: {usual * 1000:.0f} ms"
    return [
        Found(goal=PAUSE, value=longest, ours=f"a topic of {megabytes:,} MB", limit=limit),
        Found(goal=SMALLEST, value=min(after), limit=f"before: {min(before):.2f}"),
        Found(goal=LARGEST, value=100 * max(after), limit=f"before: {max(before):.0%}"),
    ]


@asynccontextmanager
async def _server(base: str, store: str, workers: int) -> AsyncIterator[tuple[str, list[int]]]:
    """Yield the address for Kafka's clients, and the process ids of the workers."""
    address, http = f"{HOST}:{free_port(count=workers)}", f"{HOST}:{free_port()}"
    argv = [*WOODPECKER, "up", "--store", store, "--workers", str(workers), "--port", "0"]
    argv += ["--kafka", address, "--http", http]
    with TemporaryDirectory(dir=base) as directory:
        async with serving(argv, None, Path(directory, "log")) as process:
            yield address, [process.pid, *worker_pids(http)]


def _fill(address: str, topic: str, megabytes: int) -> None:
    library, errors = client_library("confluent_kafka", "confluent-kafka"), list[object]()
    options = {"bootstrap.servers": address, "log_level": 0, "delivery.report.only.error": True}
    producer = library.Producer(options | {"on_delivery": lambda error, _: errors.append(error)})
    payload = urandom(FILL_BYTES)
    for number in range(megabytes * 1_000_000 // FILL_BYTES):
        while len(producer) > 1_000:
            producer.poll(0.01)
        producer.produce(topic, payload, partition=number % PARTITIONS)
    if producer.flush(PATIENCE_S) or errors:
        raise Unavailable(f"the topic could not be filled: {errors[:1] or 'timed out'}")


async def _run(store: str, *words: str) -> None:
    argv = [*WOODPECKER, "--store", store, *words]
    async with running(argv, stdout=DEVNULL) as process:
        if await process.wait():
            raise Unavailable(f"`woodpecker {' '.join(words)}` has failed, for the reason above")


async def _shares(pids: list[int]) -> list[float]:
    before = [cpu_seconds_of(pid) for pid in pids]
    await asyncio.sleep(SHARES_S)
    used = [cpu_seconds_of(pid) - cpu for pid, cpu in zip(pids, before, strict=True)]
    return [cpu / (sum(used) or 1) for cpu in used]
