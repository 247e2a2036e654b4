"""Making a direct connection: the server's port with its tickets, and the client's side (``grpc_route.py``)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from woodpecker.errors import InvalidRequest
from woodpecker.rpc.credentials import Access
from woodpecker.rpc.tls import client_context, lasting_context, server_context
from woodpecker.runtime.runtime import Runtime
from woodpecker.streaming.transport.direct import Direct
from woodpecker.streaming.transport.grpc_route import GrpcRoute
from woodpecker.streaming.transport.grpc_settings import GrpcSettings

TICKET_BYTES = 32

_log = logging.getLogger("woodpecker.streaming")


class DirectPort:
    """Takes a connection for each stream whose client shows the ticket of its call."""

    def __init__(self, runtime: Runtime, access: Access, settings: GrpcSettings) -> None:
        self._runtime = runtime
        self._access = access
        self._handshake_s = settings.handshake_ms / 1000
        self._server: asyncio.Server | None = None
        self._ports = ""
        self._offers: dict[bytes, tuple[GrpcRoute, bytes]] = {}
        self._greeting: dict[Direct, asyncio.Task[None]] = {}

    async def listen(self, beside: str, port: int) -> None:
        """At the host of the gRPC address ``beside``; port 0: any. Raises: InvalidRequest: it is in use."""
        host, _, grpc_port = beside.rpartition(":")
        # The call has checked the client's certificate.
        context = lasting_context(replace(self._access, tls_ca=None), server_context)
        try:
            self._server = await asyncio.get_running_loop().create_server(
                self._accept,
                None if host == "[::]" else host.strip("[]"),  # as gRPC does: IPv4 too
                port,
                ssl=context,
                ssl_handshake_timeout=None if context is None else self._handshake_s,
            )
        except OSError as error:
            raise InvalidRequest(
                f"cannot listen on {host}:{port}: {error.strerror}; give another --direct-port"
            ) from error
        port = self._server.sockets[0].getsockname()[1]
        self._ports = f"{grpc_port} {port}"
        _log.info("direct connections are served at %s:%d", host, port)

    @contextmanager
    def offer(self, route: GrpcRoute) -> Iterator[str]:
        """The header for a stream, good once and for so long; "": nobody listens."""
        ticket, answer = self._runtime.token(), self._runtime.token()
        self._offers[ticket.encode()] = route, answer.encode()
        try:
            yield self._ports and f"{self._ports} {ticket} {answer}"
        finally:
            self._offers.pop(ticket.encode(), None)

    async def close(self) -> None:
        """Free the port; connections that belong to a stream end with it."""
        if self._server is not None:
            self._server.close()
        for direct in self._greeting:
            direct.abort()
        await asyncio.gather(*self._greeting.values())

    def _accept(self) -> Direct:
        direct = Direct()
        self._greeting[direct] = self._runtime.spawn(self._greet(direct), "greet a connection")
        return direct

    async def _greet(self, direct: Direct) -> None:
        try:
            async with asyncio.timeout(self._handshake_s):
                route, answer = self._offers.pop(bytes(await direct.read(TICKET_BYTES)))
                route.attach(direct)
                await direct.write(answer)
        except (OSError, KeyError):
            direct.abort()
        finally:
            del self._greeting[direct]


async def connect(address: str, offer: str, access: Access, timeout_ms: int) -> Direct | None:
    """Take up the offer of the server at ``address``; None: its stream stays with gRPC."""
    host, _, port = address.rpartition(":")
    # Behind a proxy or a forwarded port, the direct port of this host is somebody else's.
    if not offer.startswith(f"{port} "):
        return None
    direct, found = Direct(), None
    try:
        _, direct_port, ticket, answer = offer.split()
        context = await asyncio.to_thread(client_context, access) if access.has_tls else None
        async with asyncio.timeout(timeout_ms / 1000):
            await asyncio.get_running_loop().create_connection(
                lambda: direct, host.strip("[]"), int(direct_port), ssl=context
            )
            await direct.write(ticket.encode())
            if bytes(await direct.read(TICKET_BYTES)) == answer.encode():
                found = direct
                _log.debug("a stream to %s has a direct connection", address)
    except (OSError, ValueError, InvalidRequest) as error:
        _log.info(
            "the direct port of %s is unreachable, so gRPC is used instead: %r", address, error
        )
    finally:
        if found is None:
            direct.abort()
    return found
