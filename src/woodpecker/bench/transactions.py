"""``bench kafka --transactions``: commit latency and commits per second, beside a real Kafka.

A transaction has one message of 1 KiB for each of four partitions. Its latency runs from its begin
until the commit returns, so it includes adding the partitions and writing the messages.

Kafka answers a commit before it has written the markers, and makes the next transaction wait for
them. Latency is therefore measured with a pause between transactions, and the rate without one.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from woodpecker.base.host.machine import now
from woodpecker.bench.append import Say
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.figures import Slice, latency_figures, pair_ratio, total
from woodpecker.bench.kafka import FORCED, OURS, scratch_directory, woodpecker_server
from woodpecker.bench.pairs import Measure, Plan, in_turn
from woodpecker.bench.peers.base import cache_directory, client_library
from woodpecker.bench.peers.kafka import TIMEOUT_S, make_topic
from woodpecker.bench.peers.kafka_server import ALWAYS_SYNCS, kafka_server
from woodpecker.bench.report import Row
from woodpecker.bench.servers import started
from woodpecker.bench.target import Target, open_target

PARTITIONS, PRODUCERS, PAYLOAD = 4, 8, bytes(1024)
PAUSE_S = 0.02
PUT_MS = 60.0
DISTANT, BARE_PUT = f"Woodpecker, bucket with PUT {PUT_MS:.0f} ms", "bare PUT"


@dataclass(frozen=True, slots=True)
class Load:
    """So many producers that each run one transaction after the other, with this pause between."""

    name: str
    producers: int
    pause_s: float = 0.0


PACED = Load("one producer with pauses", 1, PAUSE_S)
SERIAL = Load("one producer", 1)
PARALLEL = Load(f"{PRODUCERS} producers", PRODUCERS)

Results = Mapping[Load, Mapping[str, Sequence[Slice]]]
"""The slices of each load by system, in the order in which they were taken."""


async def run(target: Target, say: Say, *, plan: Plan, warm_up_s: float) -> list[Row]:
    """Return a row for each load and system. ``ratio`` compares it with the synced Kafka."""
    rows = []
    for load, systems in (await compare(target, plan, say, warm_up_s=warm_up_s)).items():
        for name, slices in systems.items():
            figures = {"entries_s": rate_of(slices), **latency_figures(total(slices).latencies)}
            ratio = ratio_of(load, slices, systems[FORCED])
            what = name if name == BARE_PUT else f"{name}, commits of {load.name}"
            rows.append(Row(name=what, figures=figures, ratio=ratio))
    return rows


def rate_of(slices: Sequence[Slice]) -> float:
    """Return the commits per second, as the median over the slices."""
    return median(one.entries / one.seconds for one in slices)


def ratio_of(load: Load, ours: Sequence[Slice], peer: Sequence[Slice]) -> float:
    """Return the ratio of the median latencies for a load with pauses, and else of the rates."""
    if load.pause_s:
        return pair_ratio(*([median(one.latencies) for one in of] for of in (ours, peer)))
    return pair_ratio(*([rate_of([one]) for one in of] for of in (ours, peer)))


async def compare(target: Target, plan: Plan, say: Say, *, warm_up_s: float) -> Results:
    """Measure each load on all systems in turn, after Kafka was loaded for ``warm_up_s``.

    Raises: InvalidRequest: not a directory. NotHere: java, mvn or the client is not installed.
    """
    directory = scratch_directory(target)
    library = client_library("confluent_kafka", "confluent-kafka")
    async with AsyncExitStack() as stack:
        say("starting the servers")
        ours, _ = await stack.enter_async_context(woodpecker_server(directory))
        distant, bare_put = await stack.enter_async_context(_distant_server(directory))
        peer = kafka_server(directory, cache_directory(), settings=ALWAYS_SYNCS)
        kafka, _ = await stack.enter_async_context(peer)
        systems = {
            name: await stack.enter_async_context(_producers(library, address))
            for name, address in {OURS: ours, FORCED: kafka, DISTANT: distant}.items()
        }
        say("warming Kafka up")
        await systems[FORCED].take(PARALLEL, warm_up_s)
        found = {}
        for load in (PACED, SERIAL, PARALLEL):
            say(load.name)
            takes: dict[str, Measure] = {
                name: partial(system.take, load) for name, system in systems.items()
            }
            if load is PACED:
                takes[BARE_PUT] = bare_put
            found[load] = await in_turn(
                takes, plan, warm_up=tuple(systems), warm_up_s=plan.seconds / 2
            )
        return found


@asynccontextmanager
async def _distant_server(directory: Path) -> AsyncIterator[tuple[str, Measure]]:
    """Yield the address of a service on a distant bucket, and a measure of bare PUTs to it."""
    async with started("localbucket") as place:
        assert place.storage is not None
        async with (
            delayed(place.storage, Distance(put_ms=PUT_MS)) as far,
            open_target(str(directory), far.url) as target,
        ):
            assert target.directory is not None
            assert target.storage is not None
            # This server has no compare-and-swap, so the metadata stays in a directory.
            store = ["--store", target.storage, "--metadata", target.url]
            async with woodpecker_server(target.directory, store) as (address, _):
                yield address, target.raw().small_puts


class _Producers:
    """Runs transactional producers of librdkafka on one topic, each in a thread of its own."""

    def __init__(self, clients: Sequence[Any], topic: str, threads: ThreadPoolExecutor) -> None:
        self._clients = clients
        self._topic = topic
        self._threads = threads

    async def start(self) -> None:
        """Register the transactional ids."""
        await asyncio.gather(
            *(
                asyncio.wrap_future(self._threads.submit(client.init_transactions, TIMEOUT_S))
                for client in self._clients
            )
        )

    async def take(self, load: Load, seconds: float) -> Slice:
        """Commit transactions for so long, and at least one for each producer."""
        begun = now()
        work = partial(self._commit_until, until=begun + seconds, pause_s=load.pause_s)
        each = await asyncio.gather(
            *(
                asyncio.wrap_future(self._threads.submit(work, client))
                for client in self._clients[: load.producers]
            )
        )
        latencies = [latency for own in each for latency in own]
        return Slice(entries=len(latencies), seconds=now() - begun, latencies=latencies)

    def _commit_until(
        self,
        client: Any,  # noqa: ANN401  the client has no types
        *,
        until: float,
        pause_s: float,
    ) -> list[float]:
        latencies: list[float] = []
        while not latencies or now() < until:
            begun = now()
            client.begin_transaction()
            for partition in range(PARTITIONS):
                client.produce(self._topic, PAYLOAD, partition=partition)
            client.commit_transaction(TIMEOUT_S)
            latencies.append(now() - begun)
            time.sleep(pause_s)
        return latencies


@asynccontextmanager
async def _producers(
    library: Any,  # noqa: ANN401  the client has no types
    address: str,
) -> AsyncIterator[_Producers]:
    topic = await asyncio.to_thread(make_topic, address, {}, PARTITIONS)
    options = {"bootstrap.servers": address, "log_level": 0}
    clients = [
        library.Producer(options | {"transactional.id": f"{topic}-{number}"})
        for number in range(PRODUCERS)
    ]
    with ThreadPoolExecutor(PRODUCERS) as threads:
        producers = _Producers(clients, topic, threads)
        await producers.start()
        yield producers
