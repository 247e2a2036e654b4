"""Gets the read points of many partitions with one request for each member."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import NotFound
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.connection.routing import Route
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests import Channel, GetReadPoint, GetReadPoints, ReadPoint
from woodpecker.streaming.requests.partitions import MOST_READ_POINTS

REQUESTS_AT_ONCE = 64
PLAIN = GetReadPoint(pchannel="", vcid=0)  # a request like this asks for no counts


async def read_point(
    env: Environment, info: Channel, *, like: GetReadPoint = PLAIN, spent_ms: float = 0
) -> ReadPoint:
    """Ask the leader of a partition how far it has acknowledged.

    Raises: Unavailable, NotFound, Closed.
    """
    request = replace(like, pchannel=info.pchannel, vcid=info.vcid)
    what = f"read point of channel {info.name!r}"
    return await ask_owner(env, request.pchannel, request, what, spent_ms=spent_ms)


async def read_points(
    env: Environment, partitions: Sequence[Channel], *, with_counts: bool = False
) -> list[ReadPoint]:
    """Return a read point for each partition. Raises: as ``read_point``."""
    like = replace(PLAIN, with_counts=with_counts)
    found = await _gathered(env, partitions, like, skipped=())
    return [found[info.vcid] for info in partitions]


async def existing_points(
    env: Environment,
    partitions: Sequence[Channel],
    *,
    with_counts: bool,
    skips_recent: bool = False,
) -> dict[int, ReadPoint]:
    """Do the same by vcid, and leave out the partitions that were deleted."""
    like = replace(PLAIN, with_counts=with_counts, skips_recent=skips_recent)
    return await _gathered(env, partitions, like, skipped=(NotFound,))


async def _gathered(
    env: Environment,
    partitions: Sequence[Channel],
    like: GetReadPoint,
    *,
    skipped: tuple[type[Exception], ...],
) -> dict[int, ReadPoint]:
    """Ask each member once, and then singly for whatever it has left out.

    A single request follows a moved or split log, and finds the reason for a refusal.
    """
    began_ms, found = env.runtime.monotonic_ms(), dict[int, ReadPoint]()

    async def ask(pair: tuple[str, GetReadPoints]) -> None:
        address, request = pair
        with suppress(Refused):
            found.update((await env.dialer.endpoint(address).call(request)).points)

    if len(partitions) > 1 and not env.routing.is_closed:
        with suppress(TimeoutError):
            async with asyncio.timeout(env.timeout_ms / 1000):
                requests = await _by_member(env, partitions, like)
                await in_pool(ask, requests, REQUESTS_AT_ONCE)
    spent_ms = env.runtime.monotonic_ms() - began_ms

    async def ask_singly(info: Channel) -> None:
        with suppress(*skipped):
            point = await read_point(env, info, like=like, spent_ms=spent_ms)
            found[info.vcid] = point

    if missing := [info for info in partitions if info.vcid not in found]:
        await in_pool(ask_singly, missing, REQUESTS_AT_ONCE)
    return found


async def _by_member(
    env: Environment, partitions: Sequence[Channel], like: GetReadPoint
) -> list[tuple[str, GetReadPoints]]:
    """Return the requests with their addresses, once each log has a leader."""
    asked: dict[str, list[GetReadPoint]] = {}
    for info in partitions:
        owner = env.routing.owner(env.routing.holder(info.pchannel, info.vcid))
        owner = owner or await Route(env.routing, env.runtime, info.pchannel, info.vcid).next()
        request = replace(like, pchannel=owner.pchannel, vcid=info.vcid)
        asked.setdefault(owner.address, []).append(request)
    return [
        (address, GetReadPoints(partitions=requests[at : at + MOST_READ_POINTS]))
        for address, requests in asked.items()
        for at in range(0, len(requests), MOST_READ_POINTS)
    ]
