"""Two workers beside one, under a flood of Kafka requests that each carry a single message."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.machine import cpu_seconds_of, now
from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.errors import Unavailable

SHARE = Goal("two workers, a flood of one-message requests, the smaller share of CPU time", 0.4)

PARTITIONS, PAYLOAD, FACTOR, PATIENCE_S = 32, bytes(100), 4, 30.0
# Without batching, the server's work grows with the messages, and it is what limits the rate.
UNBATCHED = {"linger.ms": 0, "batch.num.messages": 1, "queue.buffering.max.messages": 4000}


@dataclass(frozen=True, slots=True)
class _Server:
    address: str
    topic: str
    pids: list[int]


@dataclass(frozen=True, slots=True)
class _Flood:
    rate: float
    cores: list[float]  # of each process


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Flood a service with one worker and one with two, in turn."""
    ones, twos = list[_Flood](), list[_Flood]()
    async with _server(base, 1) as one, _server(base, 2) as two:
        say("flooding")
        for _ in range(plan.pairs):
            ones.append(await asyncio.to_thread(_flood, one, FACTOR * plan.seconds))
            twos.append(await asyncio.to_thread(_flood, two, FACTOR * plan.seconds))
    share = median(min(each.cores) / (sum(each.cores) or 1) for each in twos)
    return [Found(goal=SHARE, value=share, ours=_text(twos), limit=f"one worker: {_text(ones)}")]


def _text(floods: list[_Flood]) -> str:
    by_process = zip(*(each.cores for each in floods), strict=True)
    cores = " + ".join(f"{median(values):.2f}" for values in by_process)
    return f"{median(each.rate for each in floods):,.0f}/s on {cores} cores"


@asynccontextmanager
async def _server(base: str, workers: int) -> AsyncIterator[_Server]:
    port, http = free_port(count=workers), f"{HOST}:{free_port()}"
    address = f"{HOST}:{port}"
    with TemporaryDirectory(dir=base) as directory:
        argv = [*WOODPECKER, "up", "--store", f"{directory}/store"]
        argv += ["--workers", str(workers), "--port", "0", "--kafka", address, "--http", http]
        async with serving(argv, port + workers - 1, Path(directory, "log")) as process:
            topic = await asyncio.to_thread(make_topic, address, {}, PARTITIONS)
            yield _Server(address, topic, [process.pid, *worker_pids(http)])


def worker_pids(http: str) -> list[int]:
    """Return the ids of the processes that the server at this HTTP address has started."""
    with open_directly(f"http://{http}/status", timeout_s=PATIENCE_S) as reply:
        return [worker["pid"] for worker in json.load(reply).get("workers", ())]


def _flood(server: _Server, seconds: float) -> _Flood:
    """Send keyed messages as fast as they are acknowledged. Raises: Unavailable: some were not."""
    library, errors = client_library("confluent_kafka", "confluent-kafka"), list[object]()
    options = {"bootstrap.servers": server.address, "log_level": 0, **UNBATCHED}
    options |= {"delivery.report.only.error": True, "on_delivery": lambda e, _: errors.append(e)}
    producer = library.Producer(options)
    producer.list_topics(server.topic, PATIENCE_S)
    before, begun, count = [cpu_seconds_of(pid) for pid in server.pids], now(), 0
    while now() - begun < seconds:
        try:
            producer.produce(server.topic, PAYLOAD, b"%d" % count)
            count += 1
        except BufferError:
            producer.poll(0.005)
    if producer.flush(PATIENCE_S) or errors:
        raise Unavailable(f"not all messages were acknowledged: {errors[:1] or 'timed out'}")
    took = now() - begun
    used = [cpu_seconds_of(pid) - cpu for pid, cpu in zip(server.pids, before, strict=True)]
    return _Flood(count / took, [cpu / took for cpu in used])
