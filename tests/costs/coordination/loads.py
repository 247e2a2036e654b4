"""The loads on the coordinators of groups and transactions, and the servers that take them."""

import asyncio
import signal
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.costs.lasting.bucket import cheap_bucket
from tests.costs.round_trips.services import start_member, up_command
from tests.integration.released_kit import ROOT

from woodpecker.bench.group_client import PARTITIONS, PATIENCE_S, GroupClient, patiently
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.errors import Unavailable
from woodpecker.host.machine import cpu_seconds_of, now, raise_open_files_limit
from woodpecker.host.ports import HOST
from woodpecker.kafka.client import KafkaClient
from woodpecker.kafka.wire.groups_api import FindCoordinatorRequest
from woodpecker.runtime.waves import together

AGAIN_S = 0.1


@dataclass(frozen=True)
class Size:
    clients: int
    slices: int
    frozen_s: float


FULL = Size(clients=300, slices=6, frozen_s=30)


@dataclass(frozen=True)
class Figure:
    what: str
    old: float
    new: float
    unit: str
    target: float
    is_ratio: bool = True

    @property
    def is_missed(self):
        return (self.new / self.old if self.is_ratio else self.new) > self.target

    def line(self):
        if self.is_ratio:
            values = f"{self.old:.0f} -> {self.new:.0f} {self.unit}, {self.new / self.old:.2f}"
        else:
            values = f"{self.old:.1f} -> {self.new:.1f} {self.unit}"
        return f"{self.what}: {values} (target {self.target}){', MISSED' * self.is_missed}"


@dataclass(frozen=True)
class Side:
    """One version's members. The first coordinates the cluster, and the last serves the clients."""

    members: list
    clients: list

    def cpu_seconds(self):
        return sum(cpu_seconds_of(one.process.pid) for one in self.members)


async def _start(stack, bucket, version, member_count, size):
    directory = Path(stack.enter_context(TemporaryDirectory(prefix="coordination-")))
    argv = up_command(version, bucket.replace("?", f"/{directory.name}?"), logs=member_count)
    members = [
        await start_member(stack, argv, directory / str(number), is_alone=member_count == 1)
        for number in range(member_count)
    ]
    topic = await asyncio.to_thread(make_topic, members[0].address, {}, PARTITIONS)

    async def connect():
        broker = KafkaClient(HOST, members[-1].port, timeout_s=PATIENCE_S)
        return await stack.enter_async_context(broker)

    names = await _names_served_by(await connect(), members[-1].port, size.clients)
    clients = [GroupClient(await connect(), topic, name) for name in names]
    await together(lambda one: patiently(one.commit), clients)
    if member_count == 1:
        await together(GroupClient.join, clients)
    return Side(members, clients)


async def _names_served_by(broker, port, wanted):
    """Return names of clients whose offsets this member stores, once it has been given a log."""
    names, candidates = [], (f"app-{number}" for number in count())
    async with asyncio.timeout(3 * PATIENCE_S):
        while len(names) < wanted:
            name = next(candidates)
            if (await broker.ask(FindCoordinatorRequest(key=f"{name}-offsets"))).port == port:
                names.append(name)
            elif not names:
                await asyncio.sleep(AGAIN_S)
    return names


async def _cpu_time(what, target, step, rounds, sides, size):
    async def repeat(client):
        for _ in range(rounds):
            await step(client)

    spent_s = [0.0, 0.0]
    for side in sides:
        await together(step, side.clients)
    for number in range(size.slices):
        for at in (1, 0) if number % 2 else (0, 1):
            before_s = sides[at].cpu_seconds()
            await together(repeat, sides[at].clients)
            spent_s[at] += sides[at].cpu_seconds() - before_s
    old, new = (1e6 * one / (size.slices * rounds * size.clients) for one in spent_s)
    return Figure(what, old, new, "µs", target)


async def _longest_pause_s(side, frozen_s):
    """Freeze the cluster's coordinator, and return the longest time without a commit."""
    times = [now()]
    side.members[0].process.send_signal(signal.SIGSTOP)
    try:
        while now() < times[0] + frozen_s:
            with suppress(Unavailable):
                await side.clients[0].commit()
                times.append(now())
            await asyncio.sleep(AGAIN_S)
    finally:
        side.members[0].process.send_signal(signal.SIGCONT)
    return max(later - earlier for earlier, later in zip(times, [*times[1:], now()], strict=True))


async def _frozen(sides, size):
    old, new = await together(partial(_longest_pause_s, frozen_s=size.frozen_s), sides)
    what = "the longest pause of commits while the cluster's coordinator is frozen"
    return Figure(what, old, new, "s", 3, is_ratio=False)


_TRANSACT = partial(GroupClient.transact, value=bytes(100))
_REMOTE = "a commit on another member, with the cluster's coordinator"
# The number of members, and the measurement. Freezing comes last, because it moves logs.
LOADS = {
    "commit": (1, partial(_cpu_time, "a commit of 8 offsets", 0.55, GroupClient.commit, 6)),
    "transaction": (1, partial(_cpu_time, "a transaction with offsets", 0.85, _TRANSACT, 2)),
    "heartbeat": (1, partial(_cpu_time, "a classic heartbeat", 0.8, GroupClient.heartbeat, 15)),
    "remote_commit": (2, partial(_cpu_time, _REMOTE, 0.3, GroupClient.commit, 4)),
    "frozen": (2, _frozen),
}


async def compare(release, names, size):
    """Yield a figure for each of the named loads. The environment needs the bucket's keys."""
    raise_open_files_limit()
    with cheap_bucket(memory_mb=500) as bucket:
        for members in (1, 2):
            chosen = [load for name, (n, load) in LOADS.items() if name in names and n == members]
            if not chosen:
                continue
            async with AsyncExitStack() as stack:
                start = partial(_start, stack, bucket, member_count=members, size=size)
                sides = await together(start, [release, ROOT])
                for load in chosen:
                    yield await load(sides, size)
