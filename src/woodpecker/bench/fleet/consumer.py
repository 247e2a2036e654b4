"""Fetching and membership in a group, so light that one process can run thousands of consumers."""

import asyncio
import struct
from collections import defaultdict
from collections.abc import Callable

from woodpecker.base.host.machine import now
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.error_codes import check
from woodpecker.bench.fleet.connection import (
    Address,
    Backoff,
    Client,
    Connection,
    frame_of,
    response_in,
)
from woodpecker.bench.fleet.plan import Progress
from woodpecker.bench.membership import Membership
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic

# These are the defaults of Kafka's Java client.
WAIT_MS, PARTITION_BYTES, FETCH_BYTES = 500, 1 << 20, 50 << 20
HEARTBEAT_S, COMMIT_S, SESSION_MS, REBALANCE_MS = 3.0, 5.0, 45_000, 300_000
# Of a batch's header: the first offset, the length of what follows that field, and the count.
BATCH, LENGTH_FROM = struct.Struct(">qi45xi"), 12
_NO_USER_DATA = struct.pack(">i", -1)

# It gets a partition, its records, and each whole batch's offset, count, start and end in them.
Take = Callable[[int, bytes, list[tuple[int, int, int, int]]], None]


async def follow(client: Client, positions: dict[int, int], take: Take) -> None:
    """Fetch these partitions from these offsets and advance them, until cancelled."""
    backoff = Backoff()
    while positions:
        try:
            leaders, led = await client.leaders(), defaultdict[Address, list[int]](list)
            for partition in positions:
                led[leaders[partition]].append(partition)
            async with asyncio.TaskGroup() as tasks:
                for leader, partitions in led.items():
                    tasks.create_task(_fetch(client, leader, partitions, positions, take, backoff))
        except* Unavailable:
            await backoff.wait()


async def _fetch(
    client: Client,
    leader: Address,
    partitions: list[int],
    positions: dict[int, int],
    take: Take,
    backoff: Backoff,
) -> None:
    connection, empty = await client.connection("fetch", leader), b""
    while True:
        wanted = [
            FetchPartition(
                partition=one, fetch_offset=positions[one], partition_max_bytes=PARTITION_BYTES
            )
            for one in partitions
        ]
        topics = [FetchTopic(topic=client.topic, partitions=wanted)]
        frame = frame_of(
            FetchRequest(max_wait_ms=WAIT_MS, min_bytes=1, max_bytes=FETCH_BYTES, topics=topics)
        )
        # An idle consumer neither encodes nor decodes.
        while (data := await connection.send(frame)) == empty:
            pass
        response, empty = response_in(data, FetchRequest), data
        check(response.error_code)
        for one in (one for topic in response.responses for one in topic.partitions):
            check(one.error_code)
            if batches := _batches_in(records := b"".join(one.records)):
                take(one.partition_index, records, batches)
                positions[one.partition_index], empty = batches[-1][0] + batches[-1][1], b""
        backoff.reset()
        # The last partitions would starve if the first ones always filled the response.
        partitions.append(partitions.pop(0))


def _batches_in(records: bytes) -> list[tuple[int, int, int, int]]:
    found, start, size = [], 0, len(records)
    while start + BATCH.size <= size:
        offset, length, count = BATCH.unpack_from(records, start)
        if (end := start + LENGTH_FROM + length) > size:
            break
        found.append((offset, count, start, end))
        start = end
    return found


class GroupMember:
    """A consumer with the classic protocol, which commits what it has received."""

    def __init__(self, client: Client, group: str, take: Take, progress: Progress) -> None:
        self._client, self._group, self._take, self._progress = client, group, take, progress
        name = client.topic.encode()
        # A subscription and an assignment both begin with their version and a list of one topic.
        self._prefix = struct.pack(">hih", 0, 1, len(name)) + name
        protocol = groups.Protocol(name="roundrobin", metadata=self._prefix + _NO_USER_DATA)
        self._membership = Membership(
            group, session_ms=SESSION_MS, rebalance_ms=REBALANCE_MS, protocol=protocol
        )
        self._positions: dict[int, int] = {}
        self._committed: dict[int, int] = {}
        self._following: asyncio.Task[None] | None = None
        self._heard_at = now()
        self._backoff = Backoff()

    async def run(self) -> None:
        """Consume until cancelled."""
        try:
            while True:
                try:
                    coordinator = await self._find_coordinator()
                    while True:
                        if self._following is None:
                            await self._join(coordinator)
                        await self._stay(coordinator)
                except Unavailable:
                    if now() - self._heard_at > SESSION_MS / 1000:
                        await self._stop_following(is_lost=True)
                    await self._backoff.wait()
        finally:
            await self._stop_following(is_lost=False)
            self._client.close()

    async def _find_coordinator(self) -> Connection:
        server = await self._client.any_server()
        found = await server.ask(groups.FindCoordinatorRequest(key=self._group))
        check(found.error_code)
        return await self._client.connection("group", (found.host, found.port))

    async def _join(self, coordinator: Connection) -> None:
        joined = await self._membership.join(coordinator.ask, self._assign)
        numbers = joined.assignment[len(self._prefix) + 4 : -len(_NO_USER_DATA)]
        own = [one for (one,) in struct.iter_unpack(">i", numbers)]
        await self._start_following(coordinator, own)

    async def _assign(self, group_size: int) -> list[bytes]:
        partitions = range(len(await self._client.leaders()))
        shares = (partitions[number::group_size] for number in range(group_size))
        return [
            self._prefix + struct.pack(f">i{len(share)}i", len(share), *share) + _NO_USER_DATA
            for share in shares
        ]

    async def _start_following(self, coordinator: Connection, partitions: list[int]) -> None:
        topics = [groups.OffsetFetchTopic(name=self._client.topic, partition_indexes=partitions)]
        found = await coordinator.ask(
            groups.OffsetFetchRequest(group_id=self._group, topics=topics)
        )
        check(found.error_code)
        self._positions = {}
        for one in (one for topic in found.topics for one in topic.partitions):
            check(one.error_code)
            self._positions[one.partition_index] = max(0, one.committed_offset)
        self._committed, self._heard_at = dict(self._positions), now()
        self._following = asyncio.create_task(follow(self._client, self._positions, self._take))
        self._progress.joined += 1

    async def _stop_following(self, *, is_lost: bool) -> None:
        if (following := self._following) is not None:
            self._following = None
            self._progress.joined -= 1
            self._progress.lost += is_lost
            await cancel_and_wait(following)

    async def _stay(self, coordinator: Connection) -> None:
        """Send heartbeats and commits, until the member has to join again."""
        request = self._membership.heartbeat_request()
        frame, commit_at = frame_of(request), now() + COMMIT_S
        while not (code := response_in(await coordinator.send(frame), type(request)).error_code):
            self._heard_at = now()
            self._backoff.reset()
            if self._heard_at >= commit_at:
                commit_at = max(commit_at + COMMIT_S, self._heard_at)
                await self._commit(coordinator)
            await asyncio.sleep(HEARTBEAT_S)
        if code == Error.REBALANCE_IN_PROGRESS:
            await self._stop_following(is_lost=False)
            await self._commit(coordinator)
        elif code in (Error.UNKNOWN_MEMBER_ID, Error.ILLEGAL_GENERATION):
            await self._stop_following(is_lost=True)
        else:
            check(code)

    async def _commit(self, coordinator: Connection) -> None:
        if moved := dict(self._positions.items() - self._committed.items()):
            request = self._membership.commit_request(self._client.topic, moved)
            # After an error, the next heartbeat tells what to do, and the next commit tries again.
            (topic,) = (await coordinator.ask(request)).topics
            if not any(one.error_code for one in topic.partitions):
                self._committed |= moved
