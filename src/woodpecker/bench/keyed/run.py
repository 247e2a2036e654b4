"""``bench kafka --partitions N``: the keyed load on ``woodpecker up`` and on a warmed Kafka, in turn."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import product
from math import inf
from pathlib import Path

from woodpecker.bench.append import Say, size_text
from woodpecker.bench.figures import pair_ratio
from woodpecker.bench.kafka import CACHED, OURS, scratch_directory, woodpecker_server
from woodpecker.bench.keyed.clients import KeyedSlice, keyed_figures, keyed_load
from woodpecker.bench.keyed.librdkafka import STAMP
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import cache_directory
from woodpecker.bench.peers.kafka_server import kafka_server
from woodpecker.bench.report import Row
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest

CLIENTS = ("librdkafka", "java")
# Without this, Kafka waits three seconds for more members of each new group.
KAFKA_SETTINGS = "group.initial.rebalance.delay.ms=0\n"
WARM_UP_PARTITIONS, WARM_UP_RATE = 32, 2000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyedPlan:
    """What to measure.

    Attributes:
        loads: the rates, in messages a second, for each number of partitions.
        peer_warm_up_s: how long each client loads Kafka first, so that its JVM has compiled the hot code.
        bootstrap: a running server to measure in place of a new ``woodpecker up``.
    """

    plan: Plan
    loads: Mapping[int, Sequence[float]]
    clients: Sequence[str]
    sizes: Sequence[int] = (1024,)
    warm_up_s: float
    peer_warm_up_s: float
    has_peer: bool = True
    bootstrap: str | None = None

    def __post_init__(self) -> None:
        for name in self.clients:
            if name not in CLIENTS:
                raise InvalidRequest(f"--client {name!r}: one of {', '.join(CLIENTS)}")
        if not all(0 < rate < inf for rates in self.loads.values() for rate in rates):
            raise InvalidRequest("--rate must be a number above 0")
        if min(self.sizes) < STAMP.size:
            raise InvalidRequest(f"--size must be at least {STAMP.size} for the keyed load")


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared:
    """The slices of one load on each system, in the order in which they were taken."""

    client: str
    partitions: int
    size_bytes: int
    rate: float
    slices: Mapping[str, Sequence[KeyedSlice]]

    def figures(self, system: str) -> dict[str, float]:
        """Return the figures of one system."""
        return keyed_figures(self.slices[system])

    def ratio(self, figure: str) -> float:
        """Return the median, over the pairs, of our figure divided by Kafka's."""
        ours, kafka = (
            [keyed_figures([one]).get(figure, 0.0) for one in self.slices[system]]
            for system in (OURS, CACHED)
        )
        return pair_ratio(ours, kafka)


@dataclass(frozen=True, slots=True)
class Server:
    """A running server of Kafka's protocol, and its processes if they are known."""

    address: str
    pids: Sequence[int]


async def run(target: Target, wanted: KeyedPlan, say: Say) -> list[Row]:
    """Return a row for each load, with Kafka as its limit and the ratio of the median latencies."""
    return [_row(one) for one in await compare(target, wanted, say)]


async def compare(target: Target, wanted: KeyedPlan, say: Say) -> list[Compared]:
    """Measure each load. Raises: InvalidRequest: not a directory. NotHere: something is not installed."""
    found = []
    async with started_servers(scratch_directory(target), wanted, say) as servers:
        # Large topics come last, because they cost a little even when they are idle.
        for partitions, size, client in product(sorted(wanted.loads), wanted.sizes, wanted.clients):
            say(f"{client} on {partitions} partitions")
            found += await _on_one_topic(servers, client, partitions, size, wanted)
    return found


@asynccontextmanager
async def started_servers(
    directory: Path, wanted: KeyedPlan, say: Say
) -> AsyncIterator[Mapping[str, Server]]:
    """Start Woodpecker and a warmed-up Kafka, as far as the plan wants them."""
    async with AsyncExitStack() as stack:
        if wanted.bootstrap is None:
            address, pid = await stack.enter_async_context(woodpecker_server(directory))
            servers = {OURS: Server(address, [pid])}
        else:
            servers = {OURS: Server(wanted.bootstrap, [])}
        if wanted.has_peer:
            say("starting Kafka and warming it up")
            peer = kafka_server(directory, cache_directory(), settings=KAFKA_SETTINGS)
            address, pid = await stack.enter_async_context(peer)
            servers[CACHED] = Server(address, [pid])
            for client in wanted.clients:
                async with keyed_load(
                    address, client=client, partitions=WARM_UP_PARTITIONS
                ) as load:
                    await load.take(wanted.peer_warm_up_s, rate=WARM_UP_RATE)
        yield servers


async def _on_one_topic(
    servers: Mapping[str, Server], client: str, partitions: int, size: int, wanted: KeyedPlan
) -> list[Compared]:
    start = partial(keyed_load, client=client, partitions=partitions, size_bytes=size)
    found = []
    async with AsyncExitStack() as stack:
        loads = {
            name: await stack.enter_async_context(start(server.address, pids=server.pids))
            for name, server in servers.items()
        }
        for rate in wanted.loads[partitions]:
            for load in loads.values():
                await load.take(wanted.warm_up_s, rate=rate)
            slices: dict[str, list[KeyedSlice]] = {name: [] for name in loads}
            for _ in range(wanted.plan.pairs):
                for name, load in loads.items():
                    slices[name].append(await load.take(wanted.plan.seconds, rate=rate))
            found.append(
                Compared(
                    client=client, partitions=partitions, size_bytes=size, rate=rate, slices=slices
                )
            )
    return found


def _row(one: Compared) -> Row:
    name = f"{one.client}, {size_text(one.size_bytes)}, {one.rate:,.0f}/s on {one.partitions} partitions"
    if CACHED not in one.slices:
        return Row(name=name, figures=one.figures(OURS))
    return Row(
        name=name, figures=one.figures(OURS), limit=one.figures(CACHED), ratio=one.ratio("p50_ms")
    )
