"""Listens for Kafka's clients."""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.api.login import SeenTopics
from woodpecker.kafka.connection import BUFFER_BYTES, Answer, KafkaConnection
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.dispatch import answer
from woodpecker.kafka.session import Session
from woodpecker.runtime.runtime import Runtime

CLOSE_WAIT_MS = 2_000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    """An address that is listened on. ``name``: clients are told the addresses of this name.

    ``told``: what they are told instead of it, (host, port).
    """

    host: str
    port: int
    name: str = ""
    told: tuple[str, int] | None = None


def parse_listener(text: str) -> Listener:
    """From ``[NAME@]HOST:PORT[=HOST:PORT]``. Raises: InvalidRequest."""
    name, _, rest = text.rpartition("@")
    listened, equals, told = rest.partition("=")
    host, port = _parse_address(listened, text)
    if not equals:
        return Listener(name=name, host=host, port=port)
    told_host, told_port = _parse_address(told, text)
    if told_port == 0:
        raise _no_address(text)
    return Listener(name=name, host=host, port=port, told=(told_host, told_port))


def _parse_address(address: str, text: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not (port.isascii() and port.isdigit()) or int(port) > 65535:
        raise _no_address(text)
    return host, int(port)


def _no_address(text: str) -> InvalidRequest:
    return InvalidRequest(
        f"--kafka {text} is no address: give HOST:PORT, and behind = what clients are told, "
        "such as 0.0.0.0:9092=localhost:9092; or off"
    )


class KafkaServer:
    """``start``, then ``close``. One event loop."""

    def __init__(self, runtime: Runtime, *, tls: ssl.SSLContext | None = None) -> None:
        self._runtime = runtime
        self._tls = tls
        self._servers: list[asyncio.Server] = []
        self._connections: set[KafkaConnection] = set()
        self._received = bytearray(BUFFER_BYTES)
        self._unwatch: Callable[[], None] = lambda: None

    async def listen(self, listeners: Sequence[Listener]) -> list[Listener]:
        """Take the addresses; nobody is answered yet. Returns: them, with their real ports.

        Raises: Unavailable: one is in use, or not of this machine.
        """
        bound = []
        for listener in listeners:
            make = functools.partial(self._connect, listener.name)
            try:
                server = await asyncio.get_running_loop().create_server(
                    make, listener.host, listener.port, ssl=self._tls, start_serving=False,
                    backlog=1024,
                )  # fmt: skip
            except OSError as error:
                raise Unavailable(
                    f"cannot listen for Kafka on {listener.host}:{listener.port}: {error.strerror}; "
                    "choose another --kafka HOST:PORT, or --kafka off"
                ) from error
            self._servers.append(server)
            bound.append(replace(listener, port=server.sockets[0].getsockname()[1]))
        return bound

    async def serve(self, context: RequestContext) -> None:
        """Answer from now on."""
        self._context = context
        self._unwatch = context.authorizer.watch(self._look_again)
        for server in self._servers:
            await server.start_serving()

    def _connect(self, listener: str) -> KafkaConnection:
        return KafkaConnection(
            self._answer_for, self._runtime, listener, self._connections, self._received
        )

    def _answer_for(self, session: Session) -> Answer:
        context = replace(self._context, session=session)
        return functools.partial(answer, replace(context, topics=SeenTopics(context)))

    def _look_again(self) -> None:
        """Who may have lost his right to be here goes; others only log in again."""
        authorizer = self._context.authorizer
        for connection in list(self._connections):
            principal = connection.session.principal
            if not (authorizer.is_open if principal is None else authorizer.is_current(principal)):
                connection.close()

    @property
    def connections(self) -> int:
        """How many are open."""
        return len(self._connections)

    async def close(self) -> None:
        """Listen no more, and end all connections."""
        self._unwatch()
        for server in self._servers:
            server.close()
        for connection in list(self._connections):
            connection.close()
        until_ms = self._runtime.monotonic_ms() + CLOSE_WAIT_MS
        while self._connections and self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(10)
        for connection in list(self._connections):
            connection.abort()  # its client does not read
