"""Measures how long a small topic waits while other clients create and delete many partitions.

One server runs on a cheap bucket with PUTs of 60 ms. A client creates topics of one partition, one
after the other, and another one writes to an existing topic. It needs Go, and takes about a minute.
"""

import argparse
import asyncio
import itertools
import os
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, cheap_bucket
from tests.unit.kafka.service_kit import batch, produce_request

from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import CreateTopicsRequest, DeleteTopicsRequest, NewTopic

# The number of topics, each from a client of its own, and the partitions of each.
LOADS = ((1, 400), (20, 20), (5, 400))
IDLE_S = 4
NUMBERS = itertools.count()


def creation(name, partitions=1):
    topic = NewTopic(name=name, num_partitions=partitions, replication_factor=1)
    return CreateTopicsRequest(topics=[topic])


async def create(port, name, partitions=1):
    async with KafkaClient(HOST, port) as broker:
        return (await broker.ask(creation(name, partitions))).topics[0].error_code


async def delete(port, name):
    async with KafkaClient(HOST, port) as broker:
        request = DeleteTopicsRequest(topic_names=[name], timeout_ms=60_000)
        return (await broker.ask(request)).responses[0].error_code


async def times_during(work, port, request, error_of):
    """Return the seconds that each request took, for as long as the work lasts."""
    times = []
    async with KafkaClient(HOST, port) as broker:
        while not (times and work.done()):
            begun = time.monotonic()
            assert not error_of(await broker.ask(request()))
            times.append(time.monotonic() - begun)
    return times


async def report(port, label, steps):
    async def load():
        begun = time.monotonic()
        errors = {Error(code).name for code in await asyncio.gather(*steps) if code}
        return " ".join([f"{time.monotonic() - begun:.1f} s", *errors])

    work = asyncio.ensure_future(load())
    creations, writes = await asyncio.gather(
        times_during(
            work,
            port,
            lambda: creation(f"small-{next(NUMBERS)}"),
            lambda answer: answer.topics[0].error_code,
        ),
        times_during(
            work,
            port,
            lambda: produce_request("first", batch(b"x")),
            lambda answer: answer.responses[0].partition_responses[0].error_code,
        ),
    )
    shown = [f"{median(one):.2f} s, {max(one):.2f} s" for one in (creations, writes)]
    sys.stdout.write(f"| {label} | {await work} | {' | '.join(shown)} |\n")
    sys.stdout.flush()


async def measure(url, folder):
    port = free_port()
    argv = [sys.executable, "-m", "woodpecker", "up", "--store", url, "--port", str(free_port())]
    argv += ["--kafka", f"{HOST}:{port}", "--http", f"{HOST}:{free_port()}"]
    async with serving(argv, port, Path(folder, "up.log")):
        async with asyncio.timeout(60):
            while await create(port, "first") not in (Error.NONE, Error.TOPIC_ALREADY_EXISTS):
                await asyncio.sleep(0.5)
        sys.stdout.write("| load | its time | small topic: p50, longest | write: p50, longest |\n")
        await report(port, "none", [asyncio.sleep(IDLE_S)])
        for count, partitions in LOADS:
            names = [f"large-{next(NUMBERS)}" for _ in range(count)]
            steps = [create(port, name, partitions) for name in names]
            await report(port, f"create {count} x {partitions}", steps)
        await report(port, f"delete {count} x {partitions}", [delete(port, one) for one in names])


def main():
    argparse.ArgumentParser(
        prog="python -m benchmarks.large_topics",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    ).parse_args()
    if GO is None:
        return NEEDS_GO
    os.environ.update(KEYS)
    with cheap_bucket(memory_mb=500) as url, TemporaryDirectory() as folder:
        return asyncio.run(measure(url, folder))


if __name__ == "__main__":
    sys.exit(main())
