"""``bench kafka``: Kafka's client on ``woodpecker up`` and on a real Kafka of one node, in turn.

All have one partition and ``acks=all``. Ours is on disk when it answers; Kafka answers from the page cache, and once
more with a sync for every batch.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds, cpu_seconds_of, now
from woodpecker.bench import loads
from woodpecker.bench.append import Say, size_text
from woodpecker.bench.figures import Slice, pair_ratio, rate_figures
from woodpecker.bench.pairs import Measure, Plan, in_turn
from woodpecker.bench.payloads import Payloads
from woodpecker.bench.peers.base import PeerLog, cache_directory, client_library
from woodpecker.bench.peers.kafka import SYNCED, make_topic, producing
from woodpecker.bench.peers.kafka_server import VERSION, kafka_server
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.bench.report import Row
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest

OURS, CACHED, FORCED = "Woodpecker", "Kafka, page cache", "Kafka, synced"
BATCH, AT_ONCE = 1024, 4
READ_COUNT, READ_S, START_S = 10_000, 0.1, 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaPlan:
    """Sizes of the messages, and rates of an open loop, by message a second."""

    plan: Plan
    sizes: Sequence[int]
    rates: Sequence[float]
    warm_up_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class _System:
    name: str
    address: str
    pid: int
    config: Mapping[str, str]


async def run(target: Target, wanted: KafkaPlan, say: Say) -> list[Row]:
    """A row for each system, size and load; ``ratio``: MB/s (latency: p50) beside Kafka's page cache.

    Raises: InvalidRequest: not a directory. NotHere: java, mvn or the client is not installed.
    """
    directory = scratch_directory(target)
    library = client_library("confluent_kafka", "confluent-kafka")
    rows = [Row(name=f"Kafka {VERSION}, 1 node, 1 partition, acks=all, linger.ms 5", figures={})]
    async with _started(directory, say) as systems:
        for size in wanted.sizes:
            say(f"messages of {size_text(size)}")
            rows += await _of_size(library, systems, size, wanted)
    return rows


def scratch_directory(target: Target) -> Path:
    """Create the directory for both servers' data. Raises: InvalidRequest: the store is not a directory."""
    if target.directory is None or target.storage is not None:
        raise InvalidRequest("both keep their data on the same disk: give --store DIR")
    directory = target.directory / "kafka"
    directory.mkdir()
    return directory


@asynccontextmanager
async def woodpecker_server(
    directory: Path, store: Sequence[str] = (), *, native_port: int = 0
) -> AsyncIterator[tuple[str, int]]:
    """Run ``woodpecker up`` with default settings, and yield its Kafka address and process id.

    ``store`` holds the flags that name its store, which is otherwise made in ``directory``.
    """
    port = free_port()
    flags = [*(store or ["--store", str(directory / "store")]), "up", "--port", str(native_port)]
    argv = [*WOODPECKER, *flags, "--kafka", f"{HOST}:{port}"]
    async with serving(argv, port, directory / "woodpecker.log") as process:
        yield f"{HOST}:{port}", process.pid


@asynccontextmanager
async def _started(directory: Path, say: Say) -> AsyncIterator[Sequence[_System]]:
    say("starting both")
    async with AsyncExitStack() as stack:
        our_address, our_pid = await stack.enter_async_context(woodpecker_server(directory))
        address, pid = await stack.enter_async_context(kafka_server(directory, cache_directory()))
        yield (
            _System(name=OURS, address=our_address, pid=our_pid, config={}),
            _System(name=CACHED, address=address, pid=pid, config={}),
            _System(name=FORCED, address=address, pid=pid, config=SYNCED),
        )


async def _of_size(
    library: Any,  # noqa: ANN401  without types
    systems: Sequence[_System],
    size: int,
    wanted: KafkaPlan,
) -> list[Row]:
    """Produce at full speed, at rates, and read it all."""
    payloads, rows = Payloads(size), list[Row]()
    async with AsyncExitStack() as stack:
        logs: dict[str, PeerLog] = {}
        topics = {}
        for one in systems:
            topics[one.name] = await asyncio.to_thread(make_topic, one.address, dict(one.config))
            logs[one.name] = stack.enter_context(producing(library, one.address, topics[one.name]))

        async def compare(what: str, measures: Mapping[str, Measure]) -> None:
            pids = {one.name: one.pid for one in systems}
            counted = {name: _counted(take, pids[name]) for name, take in measures.items()}
            found = await in_turn(
                counted, wanted.plan, warm_up=tuple(counted), warm_up_s=wanted.warm_up_s
            )
            rows.extend(_rows(f"{size_text(size)} {what}", found))

        await compare(
            "produced",
            {
                name: partial(loads.many, log, payloads, count=BATCH, at_once=AT_ONCE)
                for name, log in logs.items()
            },
        )
        for rate in wanted.rates:
            await compare(
                f"at {rate:,.0f}/s",
                {
                    name: partial(loads.at_rate, loads.appending(log), payloads, rate=rate)
                    for name, log in logs.items()
                },
            )
        await compare(
            "read",
            {
                one.name: partial(_read, library, one.address, topics[one.name])
                for one in systems
                if one.name != FORCED
            },
        )
    return rows


def _counted(take: Measure, pid: int) -> Measure:
    """With the processor time of the server."""

    async def measure(seconds: float) -> Slice:
        before = cpu_seconds_of(pid)
        done = await take(seconds)
        done.servers_cpu_seconds = cpu_seconds_of(pid) - before
        return done

    return measure


async def _read(
    library: Any,  # noqa: ANN401  without types
    address: str,
    topic: str,
    seconds: float,
) -> Slice:
    return await asyncio.to_thread(_read_here, library, address, topic, seconds)


def _read_here(library: Any, address: str, topic: str, seconds: float) -> Slice:  # noqa: ANN401
    """From the beginning, again and again."""
    options = {"bootstrap.servers": address, "group.id": "bench", "enable.auto.commit": False}
    consumer = library.Consumer(options | {"enable.partition.eof": True, "log_level": 0})
    begin = library.TopicPartition(topic, 0, library.OFFSET_BEGINNING)
    consumer.assign([begin])
    done = Slice()
    try:
        consumer.consume(1, START_S)  # what it takes to begin does not count
        cpu, begun = cpu_seconds(), now()
        while now() - begun < seconds or not done.entries:
            for message in consumer.consume(READ_COUNT, READ_S):
                if message.error():
                    consumer.assign([begin])
                    continue
                done.entries += 1
                done.bytes += len(message.value())
        done.seconds, done.cpu_seconds = now() - begun, cpu_seconds() - cpu
    finally:
        consumer.close()
    return done


def _rows(what: str, found: Mapping[str, Sequence[Slice]]) -> list[Row]:
    cached = found[CACHED]
    rows = []
    for name, slices in found.items():
        if slices[0].latencies:
            ratio = pair_ratio(
                *([rate_figures([one])["p50_ms"] for one in of] for of in (slices, cached))
            )
        else:
            ratio = pair_ratio([one.mb_s for one in slices], [one.mb_s for one in cached])
        rows.append(Row(name=f"{name} {what}", figures=rate_figures(slices), ratio=ratio))
    return rows
