"""How long other clients wait while a large group forms, or while half of a group leaves."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from woodpecker.base.host.machine import cpu_seconds_of, now, raise_open_files_limit
from woodpecker.base.runtime.waves import together
from woodpecker.bench.append import Say
from woodpecker.bench.distant.server import DistantServer, distant_server
from woodpecker.bench.distant.topics import scaled
from woodpecker.bench.error_codes import check
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.group_client import SESSION_MS, GroupClient, patiently
from woodpecker.bench.membership import Membership, must_join
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.kafka import make_topic
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.kafka.wire.consumer_groups_api import ConsumerHeartbeatRequest
from woodpecker.kafka.wire.session_api import ApiVersionsRequest

HALVED, LARGE, PARTITIONS = 400, 2_500, 200
FORMING_MAX_S, PROBE_S, HEARTBEAT_S = 25.0, 0.02, 3.0


class _Member:
    """A group member in either protocol, with a connection of its own."""

    def __init__(self, client: KafkaClient, group: str, topic: str) -> None:
        self._ask, self._group, self._topic = client.ask, group, topic
        self._classic = Membership(group, session_ms=SESSION_MS, rebalance_ms=SESSION_MS)
        self._id, self._epoch = "", 0  # in the consumer protocol
        self._owned: Sequence[Any] = ()

    @property
    def partition_count(self) -> int:
        return sum(len(one.partitions) for one in self._owned)

    async def join(self) -> int:
        """Join in the classic protocol. Return the group's size to its leader, and else 0."""
        return (await self._classic.join(self._ask)).group_size

    async def must_join(self) -> bool:
        return must_join((await self._ask(self._classic.heartbeat_request())).error_code)

    async def commit(self) -> None:
        request = self._classic.commit_request(self._topic, {0: 1})
        check((await self._ask(request)).topics[0].partitions[0].error_code)

    async def leave(self) -> None:
        check((await self._ask(self._classic.leave_request(), 1)).error_code)

    async def consumer_heartbeat(self) -> None:
        """Join or continue in the consumer protocol, and confirm the last assignment."""
        request = ConsumerHeartbeatRequest(
            group_id=self._group,
            member_id=self._id,
            member_epoch=self._epoch,
            topic_partitions=self._owned,
        )
        if not self._epoch:
            request.subscribed_topic_names, request.rebalance_timeout_ms = [self._topic], SESSION_MS
        answer = await self._ask(request, 0)
        check(answer.error_code)
        self._id, self._epoch = answer.member_id, answer.member_epoch
        if answer.assignment is not None:
            self._owned = answer.assignment.topic_partitions


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Halve a classic group, and form a large group in each protocol, on a distant bucket."""
    raise_open_files_limit()
    count, partitions = scaled(LARGE, plan), scaled(PARTITIONS, plan)

    async def form_consumers(members: Sequence[_Member]) -> None:
        shares = [0]
        while sum(shares) != partitions or max(shares) > min(shares) + 1:
            await together(_Member.consumer_heartbeat, members)
            shares = [one.partition_count for one in members]

    async with distant_server(base) as server:
        topic = await asyncio.to_thread(make_topic, server.kafka, {}, partitions)
        async with _group(server, "halved", topic, 2 * scaled(HALVED // 2, plan)) as members:
            found = [await _halve(members)]
        for protocol, form in (("classic", _form_classic), ("consumer", form_consumers)):
            say(f"the {protocol} protocol")
            async with _group(server, protocol, topic, count) as members:
                what = f"another client's longest wait while {count:,} join, {protocol} protocol"
                found.append(await _watch(server, Goal(what, 500, " ms"), form(members)))
    return found


def _client(server: DistantServer) -> KafkaClient:
    host, port = server.kafka.rsplit(":", 1)
    return KafkaClient(host, int(port), timeout_s=SESSION_MS / 1000)


@asynccontextmanager
async def _group(
    server: DistantServer, name: str, topic: str, count: int
) -> AsyncIterator[list[_Member]]:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(_client(server)) for _ in range(count)]
        await patiently(lambda: GroupClient(clients[0], topic, name).commit(name, 1))
        yield [_Member(client, name, topic) for client in clients]


async def _form_classic(members: Sequence[_Member]) -> None:
    """Return once all have their assignments in one generation."""
    is_whole = asyncio.Event()

    async def stay(member: _Member) -> None:
        while await member.join() < len(members):
            while True:
                try:
                    await asyncio.wait_for(is_whole.wait(), HEARTBEAT_S)
                    return
                except TimeoutError:
                    if await member.must_join():
                        break
        is_whole.set()

    await together(stay, members)


async def _halve(members: Sequence[_Member]) -> Found:
    await _form_classic(members)
    leaving, staying, begin = members[::2], members[1::2], now()

    async def go_on() -> None:
        while not await staying[0].must_join():  # noqa: ASYNC110  only the server knows
            await asyncio.sleep(PROBE_S)
        await together(_Member.commit, staying)
        await _form_classic(staying)

    await asyncio.gather(together(_Member.leave, leaving), go_on())
    what = f"{len(leaving)} of {len(members)} leave: until the others have committed and rejoined"
    return Found(goal=Goal(what, 2, " s"), value=now() - begin)


async def _watch(server: DistantServer, goal: Goal, forming: Awaitable[None]) -> Found:
    # On this event loop, the other client would also wait for the members' own work.
    is_over = threading.Event()
    probe = asyncio.create_task(asyncio.to_thread(asyncio.run, _longest_s(server, is_over.is_set)))
    await asyncio.sleep(10 * PROBE_S)
    begin, cpu_s, outcome = now(), cpu_seconds_of(server.pid), "formed in"
    try:
        await asyncio.wait_for(forming, FORMING_MAX_S)
    except TimeoutError:
        outcome = "not formed after"
    finally:
        is_over.set()
    took = f"{outcome} {now() - begin:.1f} s and {cpu_seconds_of(server.pid) - cpu_s:.1f} s of CPU"
    return Found(goal=goal, value=1000 * await probe, limit=took)


async def _longest_s(server: DistantServer, is_over: Callable[[], bool]) -> float:
    longest_s = 0.0
    async with _client(server) as client:
        while not is_over():
            begin = now()
            await client.ask(ApiVersionsRequest(), 0)
            longest_s = max(longest_s, now() - begin)
            await asyncio.sleep(PROBE_S)
    return longest_s
