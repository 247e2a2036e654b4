"""Keeping one stream open to whoever owns a pchannel."""

import asyncio
from collections.abc import Awaitable, Callable

from woodpecker.streaming.client.connection.routing import Route
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import MapEntry
from woodpecker.streaming.ports import Endpoint, Stream

HELLO_MS = 10_000


async def follow_owner[Out, In](
    env: Environment,
    route: Route,
    dial: Callable[[Endpoint], Stream[Out, In]],
    talk: Callable[[Stream[Out, In], MapEntry], Awaitable[None]],
    on_end: Callable[[Refusal], None] = lambda _: None,
) -> None:
    """Open a stream to the owner, ``talk`` until it ends, and go to the next owner, for ever.

    A stream is cut as soon as the map names a newer owner that serves.
    """
    while True:
        entry = await route.next()
        await _visit(env, route, dial(env.dialer.endpoint(entry.address)), entry, talk)
        if route.refusal is not None:
            on_end(route.refusal)


async def _visit[Out, In](
    env: Environment,
    route: Route,
    stream: Stream[Out, In],
    entry: MapEntry,
    talk: Callable[[Stream[Out, In], MapEntry], Awaitable[None]],
) -> None:
    def on_map() -> None:
        if route.is_stale(entry):
            stream.cut()

    watching = env.routing.watch(on_map)
    try:
        await talk(stream, entry)
        refusal = moved(entry)
    except Refused as error:
        refusal = error.refusal
    finally:
        env.routing.unwatch(watching)
        stream.cut()
    route.failed(entry, refusal)


async def greet[Out, In, Ready](
    env: Environment,
    stream: Stream[Out, In],
    entry: MapEntry,
    hello_type: Callable[..., Out],
    ready_type: type[Ready],
) -> Ready:
    """Send the first frame, and return the response. Raises: Refused: the node is not the leader."""
    hello = hello_type(
        pchannel=entry.pchannel,
        term=entry.term,
        incarnation=entry.incarnation,
        client=env.name,
        splits=len(env.routing.map.holders.children(entry.pchannel)),
    )
    try:
        async with asyncio.timeout(HELLO_MS / 1000):
            await stream.send(hello)
            answer = await stream.receive()
    except TimeoutError:
        text = f"{entry.address} does not answer for {entry.pchannel}"
        raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None
    if not isinstance(answer, ready_type):
        raise Refused(moved(entry))
    return answer


def moved(entry: MapEntry) -> Refusal:
    """The owner has ended a stream in good order."""
    text = f"{entry.address} serves {entry.pchannel} no longer"
    return Refusal(kind=ErrorCode.MOVED, message=text)
