"""How many requests of groups and transactions one process can take, and what many groups cost it.

Groups and transactional ids never leave the first logs, so these figures limit a whole cluster.
The clients share the machine with the server, so each rate is scaled to a full core of the server.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from woodpecker.base.host.children import WOODPECKER
from woodpecker.base.host.machine import cpu_seconds_of, now, rss_mb
from woodpecker.base.runtime.waves import together
from woodpecker.bench.append import Say
from woodpecker.bench.distant.topics import scaled
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.group_client import PARTITIONS, GroupClient, patiently
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.kafka.admin.client import KafkaClient

CLIENTS, GROUPS = 200, 50_000
FACTOR = 6  # each load lasts this many times the plan's seconds
IDLE_FACTOR = 12  # that covers two measurements of lag


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Flood one server with each kind of request, fill it with groups, and restart it."""
    groups, seconds = scaled(GROUPS, plan), FACTOR * plan.seconds
    loads = {
        f"one process on a disk, {CLIENTS} Kafka clients: heartbeats": GroupClient.heartbeat,
        f"commits of {PARTITIONS} offsets": GroupClient.commit,
        "transactions with one partition and one offset": GroupClient.transact,
    }
    with TemporaryDirectory(dir=base) as directory:
        port = free_port()
        async with _server(directory, port) as pid, AsyncExitStack() as stack:
            topic = await asyncio.to_thread(make_topic, f"{HOST}:{port}", {}, PARTITIONS)
            clients = [await _connect(stack, port, topic, f"app-{n}") for n in range(CLIENTS)]
            await together(GroupClient.join, clients)
            found = [await _flood(what, one, clients, pid, seconds) for what, one in loads.items()]
        empty_s = await _start_s(directory, port, topic)
        say(f"{groups:,} groups")
        async with _server(directory, port) as pid, AsyncExitStack() as stack:
            clients = [await _connect(stack, port, topic, f"app-{n}") for n in range(CLIENTS)]
            await patiently(clients[0].commit)
            found += await _fill(clients, pid, groups, IDLE_FACTOR * plan.seconds)
        goal = Goal("from a restart with those groups until the first commit", None, " s")
        full_s = await _start_s(directory, port, topic)
    return [*found, Found(goal=goal, value=full_s, limit=f"without them: {empty_s:.1f} s")]


@asynccontextmanager
async def _server(directory: str, port: int) -> AsyncIterator[int]:
    argv = [*WOODPECKER, "up", "--store", f"{directory}/store", "--port", "0"]
    argv += ["--kafka", f"{HOST}:{port}", "--http", f"{HOST}:{free_port()}"]
    async with serving(argv, port, Path(directory, "log")) as process:
        yield process.pid


async def _connect(stack: AsyncExitStack, port: int, topic: str, name: str) -> GroupClient:
    return GroupClient(await stack.enter_async_context(KafkaClient(HOST, port)), topic, name)


async def _flood(
    what: str,
    step: Callable[[GroupClient], Awaitable[None]],
    clients: Sequence[GroupClient],
    pid: int,
    seconds: float,
) -> Found:
    async def repeat(client: GroupClient) -> int:
        steps = 0
        while not steps or now() < begin + seconds:
            await step(client)
            steps += 1
        return steps

    begin, cpu_s = now(), cpu_seconds_of(pid)
    steps = sum(await together(repeat, clients))
    took_s, cpu_s = now() - begin, max(0.01, cpu_seconds_of(pid) - cpu_s)
    reached = f"reached: {steps / took_s:,.0f}/s on {cpu_s / took_s:.2f} cores"
    return Found(
        goal=Goal(f"{what}, on a full core", None, "/s"), value=steps / cpu_s, limit=reached
    )


async def _fill(
    clients: Sequence[GroupClient], pid: int, groups: int, idle_s: float
) -> list[Found]:
    async def add_groups(client: GroupClient) -> None:
        for number in numbers:
            await client.commit(f"group-{number}")

    numbers, before_mb = iter(range(groups)), rss_mb(pid)
    await together(add_groups, clients)
    cpu_s = cpu_seconds_of(pid)
    await asyncio.sleep(idle_s)
    cores = (cpu_seconds_of(pid) - cpu_s) / idle_s
    goal = Goal(f"memory with {groups:,} more groups of {PARTITIONS} offsets", None, " MB")
    idle = f"{cores:.2f} cores while idle"
    return [Found(goal=goal, value=rss_mb(pid), ours=idle, limit=f"before: {before_mb:.0f} MB")]


async def _start_s(directory: str, port: int, topic: str) -> float:
    begin = now()
    async with _server(directory, port), AsyncExitStack() as stack:
        await patiently((await _connect(stack, port, topic, "first")).commit)
        return now() - begin
