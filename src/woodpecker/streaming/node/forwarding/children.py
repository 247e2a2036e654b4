"""Reaches the leaders of a split log's children on behalf of a caller [C211]."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Protocol

from woodpecker.streaming.auth.authorizer import on_behalf_of_caller
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import ConsumeHello, MapEntry, Moved, ProduceHello
from woodpecker.streaming.ports import Dialer, Stream
from woodpecker.streaming.requests import AppendControl, Request
from woodpecker.streaming.work_frames import WorkHello

Hello = ProduceHello | ConsumeHello | WorkHello

# After a split, a parent and its children open at the same time, so a short wait saves a retry.
LEADER_WAIT_S = 1.0
HELLO_TIMEOUT_S = 2.0
RETRY_MS = 250


class MapFollower(Protocol):
    """Follows the assignment map, as a client's ``Routing`` does."""

    def start(self) -> None:
        """Begin to follow the map."""

    async def close(self) -> None:
        """Stop following it."""

    def owner(self, pchannel: str) -> MapEntry | None:
        """Return who serves a pchannel, or None if nobody is known to."""

    def watch(self, on_map: Callable[[], None]) -> int:
        """Call ``on_map`` after each change, and return a number for ``unwatch``."""

    def unwatch(self, number: int) -> None:
        """Stop those calls."""


class Children:
    """Sends requests and opens streams to children, with the permissions of the current caller.

    The map is followed only from the first use on, so a service without splits pays nothing.
    Without a dialer or a map, no child can be reached.
    """

    def __init__(self, dialer: Dialer | None, routing: MapFollower | None) -> None:
        self._dialer = dialer
        self._routing = routing
        self._is_following = False
        self._is_closed = False

    async def close(self) -> None:
        """Stop following the map."""
        self._is_closed = True
        if self._routing is not None:
            await self._routing.close()

    async def call[Reply](self, child: str, request: Request[Reply]) -> Reply:
        """Send a request once, since the caller knows whether to repeat it. Raises: Refused."""
        dialer, entry = await self._find(child)
        forwarded: Any = request
        if isinstance(request, AppendControl):
            forwarded = replace(request, term=entry.term)
        sent: Request[Reply] = replace(forwarded, pchannel=child)
        try:
            with on_behalf_of_caller():
                return await dialer.endpoint(entry.address).call(sent)
        except Refused as error:
            # The caller would take the child's term and address for those of the parent.
            raise Refused(replace(error.refusal, term=0, address="")) from error

    async def open(self, child: str, hello: Hello) -> tuple[Stream[Any, Any], MapEntry]:
        """Open a stream of the kind that ``hello`` begins. Return it once the child is ready.

        Raises: Refused: UNAVAILABLE.
        """
        dialer, entry = await self._find(child)
        endpoint = dialer.endpoint(entry.address)
        opens: dict[type[Hello], Callable[[], Stream[Any, Any]]] = {
            ProduceHello: endpoint.produce,
            ConsumeHello: endpoint.consume,
            WorkHello: endpoint.work,
        }
        with on_behalf_of_caller():
            stream = opens[type(hello)]()
        # With no splits in the hello, the child forwards to its own children in turn.
        hello = replace(
            hello, pchannel=child, term=entry.term, incarnation=entry.incarnation, splits=0
        )
        is_ready, why = False, "its leader does not answer"
        try:
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await stream.send(hello)
                is_ready = not isinstance(await stream.receive(), Moved | None)
        except (Refused, TimeoutError) as error:
            why = str(error) or why
        finally:
            if not is_ready:
                stream.cut()
        if not is_ready:
            raise Refused(unreachable(child, why))
        return stream, entry

    @contextmanager
    def watching(self, child: str, term: int, on_leader: Callable[[], None]) -> Iterator[None]:
        """Call ``on_leader`` if the child has, or gets, a leader with a term above ``term``."""
        routing = self._routing
        assert routing is not None

        def check() -> None:
            if (entry := routing.owner(child)) is not None and entry.term > term:
                on_leader()

        number = routing.watch(check)
        try:
            check()
            yield
        finally:
            routing.unwatch(number)

    async def _find(self, child: str) -> tuple[Dialer, MapEntry]:
        if self._dialer is None or self._routing is None or self._is_closed:
            raise Refused(unreachable(child, "this node is not connected to the other members"))
        if not self._is_following:
            self._is_following = True
            self._routing.start()
        found = asyncio.Event()
        with self.watching(child, 0, found.set), suppress(TimeoutError):
            async with asyncio.timeout(LEADER_WAIT_S):
                await found.wait()
        if (entry := self._routing.owner(child)) is None:
            raise Refused(unreachable(child, "it has no leader now"))
        return self._dialer, entry


def unreachable(child: str, why: str) -> Refusal:
    """Return the refusal that makes a client try the parent again."""
    text = f"pchannel {child}, which was split off this one, cannot be reached: {why}; try again"
    return Refusal(kind=ErrorCode.UNAVAILABLE, message=text, after_ms=RETRY_MS)
