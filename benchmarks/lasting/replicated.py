"""Three replicas on one machine, under librdkafka with acks=all: small messages, then a flood.

A new producer sends the small messages at a steady rate, and times their acknowledgements. The
flood is that of `bench lasting`, with one consumer, and its figures are those of its last third.
Kafka is slow until its code is compiled, so it first gets small messages for a fifth of
--kafka-warm-up too.

The systems:
  old     three members of the release, in mode quorum on the distant bucket
  new     the same with this tree
  anchor  three Kafka brokers that do not sync
  synced  three Kafka brokers that sync before they acknowledge

The bucket needs Go, and Kafka needs java and mvn.
"""

import argparse
import asyncio
import os
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

import pytest
from benchmarks.lasting.bucket import GO, KEYS, NEEDS_GO, bulk_memory_mb, cheap_bucket
from benchmarks.lasting.cases import BULK, FLOOD, Case
from benchmarks.lasting.compare import PEERS, summary, table
from tests.integration.released_kit import released_env

from woodpecker.bench.free_space import within_free_space
from woodpecker.bench.lasting.plan import LastingPlan
from woodpecker.bench.lasting.run import measure_on
from woodpecker.bench.lasting.servers import MEMBERS, Server, woodpecker
from woodpecker.bench.peers.base import cache_directory, client_library
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.peers.kafka_server import ALWAYS_SYNCS, kafka_commands
from woodpecker.bench.processes import HOST, kill, serving
from woodpecker.bench.stopping import run_benchmark
from woodpecker.bench.target import open_target
from woodpecker.errors import Unavailable, WoodpeckerError

PARTITIONS, SMALL_BYTES, SMALL_RATE = 12, 1000, 300
TIMEOUT_MS = 120_000  # Brokers that have just started are very slow on a busy machine.
REPLICATED = f"default.replication.factor={MEMBERS}\nmin.insync.replicas=2\n"
SMALL = ("small_p50_ms", "small_p99_ms", "small_first_ms", "small_later_p99_ms")


def parse():
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.lasting.replicated",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("systems", nargs="+", choices=("old", "new", *PEERS), metavar="SYSTEM")
    add("--release", metavar="COMMIT", help="of the system old")
    add("--rounds", type=int, default=1)
    add("--small-seconds", type=int, default=8)
    add("--seconds", type=int, default=45, help="of the flood; with 0, it is left out")
    add("--warm-up", type=int, default=3, metavar="SECONDS", help="of small messages")
    add("--kafka-warm-up", type=int, default=300, metavar="SECONDS", help="of the flood, at most")
    add("--memory-mb", type=int, default=bulk_memory_mb(), help="of the bucket")
    given = parser.parse_args()
    if given.rounds < 1 or given.small_seconds < 2:
        parser.error("give at least one round, and two --small-seconds")
    if min(given.seconds, given.warm_up, given.kafka_warm_up, given.memory_mb) < 0:
        parser.error("no number may be negative")
    if "old" in given.systems and not given.release:
        parser.error("the system old needs --release")
    if GO is None and not {*given.systems} <= {*PEERS}:
        parser.error(NEEDS_GO)
    return given


@asynccontextmanager
async def brokers(target, plan):
    settings = REPLICATED + (ALWAYS_SYNCS if plan.kafka_syncs else "")
    commands = await kafka_commands(target.directory, cache_directory(), MEMBERS, settings=settings)
    async with AsyncExitStack() as stack:
        pids = []
        for argv, port in commands:
            started = serving(argv, port, target.directory / f"{port}.log")
            process = await stack.enter_async_context(started)
            # An orderly stop would first sync what is about to be deleted.
            stack.push_async_callback(kill, process)
            pids.append(process.pid)
        addresses = {"kafka": f"{HOST}:{port}"}
        yield Server(addresses=addresses, pids=pids, store=target, warm_up_s=plan.kafka_warm_up_s)


def send_steadily(address, topic, seconds):
    """Return how many milliseconds each message of a new producer waited. Raises: Unavailable."""
    settings = {"bootstrap.servers": address, "acks": "all", "linger.ms": 0, "log_level": 0}
    settings["message.timeout.ms"] = TIMEOUT_MS
    producer = client_library("confluent_kafka", "confluent-kafka").Producer(settings)
    waits_ms, errors, begun_s = [0.0] * (seconds * SMALL_RATE), [], time.monotonic()

    def note(number, sent_s, error, _message):
        waits_ms[number] = 1000 * (time.monotonic() - sent_s)
        if error is not None:
            errors.append(error)

    for number in range(len(waits_ms)):
        noted = partial(note, number, time.monotonic())
        producer.produce(topic, bytes(SMALL_BYTES), b"%d" % number, on_delivery=noted)
        while (left_s := begun_s + (number + 1) / SMALL_RATE - time.monotonic()) > 0:
            # A poll for less than a millisecond would spin.
            producer.poll(max(left_s, 0.001))
    producer.flush()
    if errors:
        raise Unavailable(f"{len(errors)} small messages were not acknowledged: {errors[-1]}")
    return waits_ms


def measure_small(server, given):
    """The figures ``first`` and ``later`` are the longest wait of the first second, and the rest."""
    address = server.addresses["kafka"]
    topic = make_topic(address, {}, PARTITIONS)
    send_steadily(address, topic, given.warm_up + int(server.warm_up_s / 5))
    waits_ms = send_steadily(address, topic, given.small_seconds)
    every, later = sorted(waits_ms), sorted(waits_ms[SMALL_RATE:])
    p50, p99 = every[len(every) // 2], every[len(every) * 99 // 100]
    values = p50, p99, max(waits_ms[:SMALL_RATE]), later[len(later) * 99 // 100]
    return dict(zip(SMALL, values, strict=True))


async def measure(given, system, url, release):
    plan = LastingPlan(
        load=replace(FLOOD, partitions=PARTITIONS),
        seconds=given.seconds,
        is_quorum=True,
        kafka_syncs=system == "synced",
        kafka_warm_up_s=given.kafka_warm_up,
    )
    async with AsyncExitStack() as stack:
        target = await stack.enter_async_context(open_target(url))
        checkout = release if system == "old" else None
        started = brokers(target, plan) if system in PEERS else woodpecker(target, plan, checkout)
        server = await stack.enter_async_context(started)
        small = await asyncio.to_thread(measure_small, server, given)
        rows = [row async for row in measure_on(server, plan)] if plan.seconds else []
    run = summary(Case(plan.load, plan.seconds), rows, [])
    return {**run, "system": system, "figures": small | run["figures"]}


def run_once(given, system, release):
    store = (
        TemporaryDirectory if system in PEERS else partial(cheap_bucket, memory_mb=given.memory_mb)
    )
    with store() as url:
        work = measure(given, system, url, release)
        run = run_benchmark(within_free_space(Path(gettempdir()), work))
    # The next run must not pay for the deletions of this one.
    os.sync()
    return run


def main():
    given = parse()
    os.environ.update(KEYS)
    release = given.release and Path(released_env(given.release)["PYTHONPATH"]).parent
    runs = [run_once(given, system, release) for system in given.systems * given.rounds]
    print(*table([*SMALL, *BULK], runs), sep="\n")
    return int(any(run["errors"] for run in runs))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (WoodpeckerError, pytest.skip.Exception) as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
