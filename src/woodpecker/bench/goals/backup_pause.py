"""How long backups of three members on the distant bucket delay a Kafka producer."""

import asyncio
import time
from asyncio.subprocess import DEVNULL
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.bench.append import Say
from woodpecker.bench.distant.cluster import MEMBERS, distant_cluster
from woodpecker.bench.distant.steady import SteadyProducer
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import running
from woodpecker.errors import Unavailable
from woodpecker.tools.backup.index import INDEX, read_index

DELAY = Goal(
    "backup of 3 members, PUT 60 ms, added to the longest Kafka acknowledgement", 500, " ms"
)

PARTITIONS, RATE = 6, 100.0


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Back up once for each pair of the plan, and send for as long again without a backup."""
    during, without = list[float](), list[float]()
    async with distant_cluster(base) as (store, members):
        addresses = ",".join(one.kafka for one in members)
        topic = await asyncio.to_thread(make_topic, addresses, {}, PARTITIONS)
        producer = SteadyProducer(addresses, topic, PARTITIONS, RATE)
        async with producer.sending():
            await producer.settle(leaders=MEMBERS)
            for number in range(1, plan.pairs + 1):
                say(f"backup {number}")
                first, began = len(producer.delays), time.monotonic()
                await _back_up(base, store)
                last = len(producer.delays)
                await asyncio.sleep(time.monotonic() - began)
                during += producer.delays[first:last]
                without += producer.delays[last:]
    ours = f"longest {max(during) * 1000:.0f} ms"
    limit = f"no backup: longest {max(without) * 1000:.0f} ms, p50 {median(without) * 1000:.0f} ms"
    added_ms = max(0.0, max(during) - max(without)) * 1000
    return [Found(goal=DELAY, value=added_ms, ours=ours, limit=limit)]


async def _back_up(base: str, store: str) -> None:
    with TemporaryDirectory(dir=base) as directory:
        argv = [*WOODPECKER, "--store", store, "backup", directory]
        async with running(argv, stdout=DEVNULL) as process:
            has_failed = await process.wait()
        # A backup without a cut would delay nobody, and so prove nothing.
        if has_failed or read_index(Path(directory, INDEX)).backup.caveat:
            raise Unavailable("the backup has failed or has made no cut, for the reason above")
