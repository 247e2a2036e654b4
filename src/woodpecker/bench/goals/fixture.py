"""A hundred tests that each start the test broker and read in a group, beside a real Kafka."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path
from statistics import mean, median
from tempfile import TemporaryDirectory

from woodpecker.bench.append import Say
from woodpecker.bench.first_message import CLIENTS, TIMEOUT_S
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.peers.kafka_server import kafka_jars, kafka_server
from woodpecker.bench.peers.run import cache_directory
from woodpecker.bench.processes import killed_at_the_end
from woodpecker.testing.kafka import KafkaBroker

TESTS = 100
KAFKA_TESTS = 3  # for each client
FIRST_RUNS = 5
LIFE = "start and stop"
FIRST = Goal("The first test broker of a process, with its imports, p50", 1500, " ms")
FIRST_PROGRAM = """
import time
began = time.perf_counter()
from woodpecker.testing.kafka import KafkaBroker
KafkaBroker().start().close()
print(time.perf_counter() - began)
"""
# These are the settings with which test suites usually run Kafka.
KAFKA_SETTINGS = """auto.create.topics.enable=true
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
"""
LEFT = Goal(f"Threads and sockets that {TESTS} test brokers leave behind", 0, " in all")


async def measure(base: str, _plan: Plan, say: Say) -> list[Found]:
    """Let the clients take turns, with a new test broker each time and with one Kafka for all."""
    say("starting Kafka")
    kafka = await _with_kafka(base)
    say("starting test brokers")
    first = [await _first_start() for _ in range(FIRST_RUNS)]
    ours, left = await asyncio.to_thread(_with_test_brokers)
    goals = {LIFE: Goal("The test broker's start and stop, on average", 100, " ms")} | {
        name: Goal(f"A group's first message with {name}, on average", 500, " ms")
        for name in CLIENTS
    }
    return [
        Found(
            goal=goal,
            value=1000 * mean(ours[name]),
            ours=f"p50 {1000 * median(ours[name]):.0f} ms, slowest {1000 * max(ours[name]):.0f} ms",
            limit=f"Kafka{', start alone' if name == LIFE else ', p50'}: "
            f"{1000 * median(kafka[name]):,.0f} ms",
        )
        for name, goal in goals.items()
    ] + [Found(goal=FIRST, value=1000 * median(first)), Found(goal=LEFT, value=left)]


async def _first_start() -> float:
    """Return the seconds that a new process needs to start and stop a broker."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", FIRST_PROGRAM, stdout=asyncio.subprocess.PIPE
    )
    async with killed_at_the_end(process):
        return float((await process.communicate())[0])


def _with_test_brokers() -> tuple[dict[str, list[float]], int]:
    """Return the seconds of each step, and the number of threads and sockets that are left."""
    process = client_library("psutil", "psutil").Process()
    others = set(process.children())
    KafkaBroker().start().close()
    processes = [process, *(set(process.children()) - others)]

    def count() -> int:
        # The child may not have closed the connection of the last call yet.
        time.sleep(0.1)
        sockets = sum(len(one.net_connections("all")) for one in processes)
        threads: int = sum(one.num_threads() for one in processes[1:])
        return threading.active_count() + threads + sockets

    before = count()
    seconds = defaultdict[str, list[float]](list)
    for number in range(TESTS):
        name = list(CLIENTS)[number % len(CLIENTS)]
        began = time.perf_counter()
        with KafkaBroker() as broker:
            started = time.perf_counter()
            seconds[name].append(CLIENTS[name](broker.bootstrap_servers, "orders"))
            stopping = time.perf_counter()
        seconds[LIFE].append(started - began + time.perf_counter() - stopping)
    return seconds, count() - before


async def _with_kafka(base: str) -> dict[str, list[float]]:
    """Return the same times for Kafka, whose start lasts until it answers a request."""
    admin = client_library("confluent_kafka.admin", "confluent-kafka")
    await kafka_jars(cache_directory())
    seconds = defaultdict[str, list[float]](list)
    with TemporaryDirectory(dir=base) as directory:
        began = time.perf_counter()
        server = kafka_server(Path(directory), cache_directory(), settings=KAFKA_SETTINGS)
        async with server as (address, _):
            client = admin.AdminClient({"bootstrap.servers": address})
            await asyncio.to_thread(client.list_topics, timeout=TIMEOUT_S)
            seconds[LIFE].append(time.perf_counter() - began)
            del client
            for number in range(KAFKA_TESTS):
                for name, test in CLIENTS.items():
                    seconds[name].append(await asyncio.to_thread(test, address, f"{name}-{number}"))
    return seconds
