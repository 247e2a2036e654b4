"""The partitions of a channel, with their leaders, offsets and sizes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.server.console.answers import Answer
from woodpecker.server.console.asked import OfPartitions
from woodpecker.server.console.backend import Backend
from woodpecker.server.console.groups import admin_of
from woodpecker.server.console.messages import position_text
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.requests import GetReadPoint, ReadPoint

AT_ONCE = 32
WAIT_S = 8.0


class Partition(Answer):
    """One partition. Its sizes and ``tail`` are null if its leader did not respond in time.

    ``first_offset`` is the oldest offset that is kept, and ``end_offset`` is that of the next message.
    Both come from the Kafka port, and are null if there is none or a leader is unreachable.
    """

    partition: int
    leader: str
    log: str
    first_offset: int | None
    end_offset: int | None
    tail: str | None
    stored_bytes: int | None
    archived_bytes: int | None
    has_open_transaction: bool


class Partitions(Answer):
    """A range of partitions in numeric order. ``count`` is the number of partitions in the channel."""

    count: int
    partitions: list[Partition]


async def list_partitions(backend: Backend, asked: OfPartitions) -> Partitions:
    """List the partitions of a channel, with their leaders, offsets and sizes"""
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        numbers = range(asked.first, min(asked.first + asked.limit, channel.partitions))
        points, offsets, state = await asyncio.gather(
            gather_some(
                backend.runtime,
                lambda n: read_point_of(backend, channel.partition(n)),
                numbers,
                WAIT_S,
            ),
            _offsets(backend, channel),
            backend.cluster(),
        )
    logs = {pchannel.pchannel: pchannel for pchannel in state.pchannels}
    rows = []
    for number in numbers:
        log, point = logs.get(channel.partition(number).pchannel), points.get(number)
        first_offset, end_offset = offsets.get(number, (None, None))
        is_held = point is not None and point.stable is not None and point.stable < point.position
        rows.append(
            Partition(
                partition=number,
                leader="" if log is None else log.node,
                log="" if log is None else log.log,
                first_offset=first_offset,
                end_offset=end_offset,
                tail=None if point is None else position_text(point.position),
                stored_bytes=None if point is None else point.stored_bytes,
                archived_bytes=None if point is None else point.archived_bytes,
                has_open_transaction=is_held,
            )
        )
    return Partitions(count=channel.partitions, partitions=rows)


async def _offsets(backend: Backend, channel: Channel) -> dict[int, tuple[int, int]]:
    """Return the first and the end offset by partition, or nothing if no broker can tell."""
    with suppress(Unavailable, InvalidRequest, TimeoutError):
        async with asyncio.timeout(WAIT_S):
            admin = await admin_of(backend)
            if admin is not None:
                async with admin:
                    return await admin.bounds(channel.name)
    return {}


async def read_point_of(backend: Backend, part: Channel) -> ReadPoint:
    """Ask a partition's leader for its end and its size. Raises: NotFound, Unavailable."""
    request = GetReadPoint(pchannel=part.pchannel, vcid=part.vcid)
    async with backend.service() as client:
        what = f"find the end of channel {part.name!r}"
        return await ask_owner(client.environment, part.pchannel, request, what)


async def gather_some[Found](
    runtime: Runtime, work: Callable[[int], Awaitable[Found]], numbers: Iterable[int], wait_s: float
) -> dict[int, Found]:
    """Run ``work`` for each number, a few at a time, and return the results that arrive in time.

    A number whose work raises Unavailable is left out too. Other errors are raised.
    """
    found: dict[int, Found] = {}
    waiting = iter(numbers)

    async def take_turns() -> None:
        for number in waiting:
            with suppress(Unavailable):
                found[number] = await work(number)

    async with Scope(runtime) as scope:
        workers = [scope.task(take_turns(), "ask partitions") for _ in range(AT_ONCE)]
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await asyncio.gather(*workers)
    return found
