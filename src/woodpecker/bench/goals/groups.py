"""How many requests of groups and transactions one process can take, and what many groups cost it.

Groups and transactional ids never leave the first logs, so these figures limit a whole cluster.
The clients share the machine with the server, so each rate is scaled to a full core of the server.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from woodpecker.bench.append import Say
from woodpecker.bench.company.tenants import commit_request
from woodpecker.bench.distant.topics import scaled
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.bench.processes import HOST, free_port, serving
from woodpecker.errors import Unavailable
from woodpecker.host.children import WOODPECKER
from woodpecker.host.machine import cpu_seconds_of, now, rss_mb
from woodpecker.kafka.client import KafkaClient
from woodpecker.kafka.wire import groups_api, transactions_api
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import InitProducerIdRequest
from woodpecker.runtime.waves import together

CLIENTS, PARTITIONS, GROUPS = 200, 8, 50_000
FACTOR = 6  # each load lasts this many times the plan's seconds
IDLE_FACTOR = 12  # that covers two measurements of lag
SESSION_MS, PATIENCE_S, AGAIN_S = 300_000, 60.0, 0.02


class _Client:
    """One connection, with a group of its own and a transactional id of the same name."""

    def __init__(self, broker: KafkaClient, topic: str, name: str) -> None:
        self._ask, self._topic, self._name = broker.ask, topic, name
        self._offsets = count(1)
        self._member, self._generation = "", -1
        self._producer = self._epoch = -1

    async def join(self) -> None:
        while self._generation < 0:
            joined = await self._ask(
                groups_api.JoinGroupRequest(
                    group_id=self._name,
                    session_timeout_ms=SESSION_MS,
                    rebalance_timeout_ms=SESSION_MS,
                    member_id=self._member,
                    protocol_type="consumer",
                    protocols=[groups_api.Protocol(name="range", metadata=bytes(10))],
                )
            )
            if joined.error_code != Error.MEMBER_ID_REQUIRED:
                _check(joined.error_code)
            self._member, self._generation = joined.member_id, joined.generation_id
        sync = groups_api.SyncGroupRequest(
            group_id=self._name, generation_id=self._generation, member_id=self._member
        )
        _check((await self._ask(sync)).error_code)
        init = InitProducerIdRequest(transactional_id=self._name, transaction_timeout_ms=SESSION_MS)
        producer = await self._ask(init)
        _check(producer.error_code)
        self._producer, self._epoch = producer.producer_id, producer.producer_epoch

    async def heartbeat(self) -> None:
        request = groups_api.HeartbeatRequest(
            group_id=self._name, generation_id=self._generation, member_id=self._member
        )
        _check((await self._ask(request)).error_code)

    async def commit(self, group: str = "") -> None:
        group = group or f"{self._name}-offsets"
        request = commit_request(group, self._topic, next(self._offsets), PARTITIONS)
        _check((await self._ask(request)).topics[0].partitions[0].error_code)

    async def transact(self) -> None:
        """Send the coordinators what they get for one step of an exactly-once application."""
        name, producer, epoch, api = self._name, self._producer, self._epoch, transactions_api
        ids: dict[str, Any] = {
            "transactional_id": name,
            "producer_id": producer,
            "producer_epoch": epoch,
        }
        add = api.AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=name,
            v3_and_below_producer_id=producer,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=[api.AddedTopic(name=self._topic, partitions=[0])],
        )
        (added,) = (await self._ask(add)).results_by_topic_v3_and_below
        _check(added.results_by_partition[0].partition_error_code)
        group = f"{name}-offsets"
        _check((await self._ask(api.AddOffsetsToTxnRequest(group_id=group, **ids))).error_code)
        offset = api.TxnCommittedPartition(partition_index=0, committed_offset=next(self._offsets))
        topics = [api.TxnCommittedTopic(name=self._topic, partitions=[offset])]
        commit = api.TxnOffsetCommitRequest(group_id=group, topics=topics, **ids)
        _check((await self._ask(commit)).topics[0].partitions[0].error_code)
        _check((await self._ask(api.EndTxnRequest(committed=True, **ids))).error_code)


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Flood one server with each kind of request, fill it with groups, and restart it."""
    groups, seconds = scaled(GROUPS, plan), FACTOR * plan.seconds
    loads = {
        f"one process on a disk, {CLIENTS} Kafka clients: heartbeats": _Client.heartbeat,
        f"commits of {PARTITIONS} offsets": _Client.commit,
        "transactions with one partition and one offset": _Client.transact,
    }
    with TemporaryDirectory(dir=base) as directory:
        port = free_port()
        async with _server(directory, port) as pid, AsyncExitStack() as stack:
            topic = await asyncio.to_thread(make_topic, f"{HOST}:{port}", {}, PARTITIONS)
            clients = [await _connect(stack, port, topic, f"app-{n}") for n in range(CLIENTS)]
            await together(_Client.join, clients)
            found = [await _flood(what, one, clients, pid, seconds) for what, one in loads.items()]
        empty_s = await _start_s(directory, port, topic)
        say(f"{groups:,} groups")
        async with _server(directory, port) as pid, AsyncExitStack() as stack:
            clients = [await _connect(stack, port, topic, f"app-{n}") for n in range(CLIENTS)]
            await _first_commit(clients[0])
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


async def _connect(stack: AsyncExitStack, port: int, topic: str, name: str) -> _Client:
    return _Client(await stack.enter_async_context(KafkaClient(HOST, port)), topic, name)


async def _flood(
    what: str,
    step: Callable[[_Client], Awaitable[None]],
    clients: Sequence[_Client],
    pid: int,
    seconds: float,
) -> Found:
    async def repeat(client: _Client) -> int:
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


async def _fill(clients: Sequence[_Client], pid: int, groups: int, idle_s: float) -> list[Found]:
    async def add_groups(client: _Client) -> None:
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
        await _first_commit(await _connect(stack, port, topic, "first"))
        return now() - begin


async def _first_commit(client: _Client) -> None:
    until = now() + PATIENCE_S
    while True:
        try:
            return await client.commit()
        except Unavailable:
            if now() > until:
                raise
        await asyncio.sleep(AGAIN_S)


def _check(error_code: int) -> None:
    if error_code:
        raise Unavailable(f"the server has answered {Error(error_code).name}")
