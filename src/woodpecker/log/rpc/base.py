"""Port: how clients and LogStore nodes talk. Adapters: ``tcp.py`` and ``tests/kit/sim/network.py``.

Many requests are under way on one link; replies come in any order, each to its request. Requests of one
link arrive in the order in which they were sent.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from woodpecker.errors import WoodpeckerError
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.messages import Reply, Request, Welcome


class Answer(Struct, frozen=True):
    """A reply and its payload, which the receiver owns."""

    message: Reply
    payload: Buffer = b""


ResponseCallback = Callable[[Answer | WoodpeckerError], None]
"""A callback that receives a request's response or error. It must not raise."""


class Link(Protocol):
    """A connection to one node after the handshake. Use it only from the event loop's thread."""

    welcome: Welcome

    def send(
        self, request: Request, payload: Buffer = b"", *, timeout_ms: int
    ) -> asyncio.Future[Answer]:
        """Send a request at once, without a copy of ``payload`` where the socket takes it.

        ``payload`` must not change until the future is done. The future fails with Unavailable when
        the link breaks or ``timeout_ms`` pass; the request may have taken effect. Cancelling the
        future only stops waiting. A ``RefusedReply`` is returned as a normal response.
        """

    def call(
        self, request: Request, payload: Buffer = b"", *, timeout_ms: int, told: ResponseCallback
    ) -> None:
        """Like ``send``, but call ``told`` once with the outcome, never before this call returns.

        The callback runs as soon as the response is received, in the same iteration of the event
        loop.
        """

    def post(self, request: Request) -> None:
        """Send a request that has no reply (Advance). Never raises: a broken link loses it."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes handed over that the network has not taken yet."""

    @property
    def is_open(self) -> bool:
        """False once the link is broken or closed."""

    async def wait_closed(self) -> None:
        """Return when the link is broken or closed."""

    async def close(self) -> None:
        """Close; requests under way fail with Unavailable."""


class Transport(Protocol):
    """Makes links."""

    async def connect(self, address: str, *, timeout_ms: int) -> Link:
        """Connect to ``host:port`` and complete the handshake.

        Raises:
            Unavailable: the connection failed or timed out.
            InvalidRequest: the peer is not a LogStore node, has no common version, or rejects the
                credentials.
        """

    async def close(self) -> None:
        """Close all links made."""


class Responder(Protocol):
    """The handle with which a node responds to one request."""

    is_last: bool  # the request has a payload, and nothing had arrived behind it on its connection

    def reply(self, message: Reply, payload: Buffer | list[Buffer] = b"") -> None:
        """Respond once, from the event loop's thread.

        Replies of one iteration are sent together.
        """


class Handler(Protocol):
    """The node's interface for serving requests."""

    def welcome(self) -> Welcome:
        """Return the node's identity for the handshake. The transport adds the proof and limits."""

    def handle(self, request: Request, payload: memoryview, responder: Responder) -> None:
        """Start serving one request without blocking. The handler may keep ``payload``.

        For ``Append`` and ``Repair`` the payload lies in a buffer from ``allocate``.
        """

    def allocate(self, size_bytes: int) -> memoryview | None:
        """Return a buffer for an Append or Repair payload, or None to let the transport allocate it."""


class Server(Protocol):
    """A running server for one handler."""

    @property
    def address(self) -> str:
        """``host:port`` it really listens on."""

    async def close(self) -> None:
        """Stop listening, close all connections."""
