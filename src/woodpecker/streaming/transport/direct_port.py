"""Sets up direct connections, on the server's side and the client's. See ``grpc_route.py``."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.thread_starts import in_thread, patiently
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context, lasting_context, server_context
from woodpecker.errors import InvalidRequest, WoodpeckerError
from woodpecker.streaming.transport.direct import FLOOD_BYTES, Direct
from woodpecker.streaming.transport.grpc_route import GrpcRoute
from woodpecker.streaming.transport.grpc_settings import GrpcSettings

TICKET_BYTES = 32

_log = logging.getLogger("woodpecker.streaming")


class DirectPort:
    """Accepts a connection from each client that presents the ticket of its gRPC stream."""

    def __init__(self, runtime: Runtime, access: Access, settings: GrpcSettings) -> None:
        self._runtime = runtime
        self._access = access
        self._handshake_s = settings.handshake_ms / 1000
        self._server: asyncio.Server | None = None
        self._ports = ""
        self._offers: dict[bytes, tuple[GrpcRoute, bytes]] = {}
        self._scope = Scope(runtime)
        self._greeting: dict[Direct, asyncio.Task[None]] = {}

    async def listen(self, beside: str, port: int) -> None:
        """Listen on the host of the gRPC address ``beside``. Port 0 picks a free port.

        Raises: InvalidRequest: the port is in use.
        """
        host, _, grpc_port = beside.rpartition(":")
        # The call has checked the client's certificate.
        context = lasting_context(replace(self._access, tls_ca=None), server_context)
        try:
            self._server = await asyncio.get_running_loop().create_server(
                self._accept,
                None if host == "[::]" else host.strip("[]"),  # like gRPC, accept IPv4 too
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
        """Yield a stream's offer, which is valid once within this block, or "" without a port."""
        ticket, answer = self._runtime.token(), self._runtime.token()
        self._offers[ticket.encode()] = route, answer.encode()
        try:
            yield self._ports and f"{self._ports} {ticket} {answer}"
        finally:
            self._offers.pop(ticket.encode(), None)

    async def close(self) -> None:
        """Release the port. A connection that belongs to a stream ends with that stream."""
        if self._server is not None:
            self._server.close()
        for direct in self._greeting:
            direct.abort()
        await asyncio.gather(*self._greeting.values())

    def _accept(self) -> Direct:
        direct = Direct()
        self._greeting[direct] = self._scope.background(self._greet(direct), "greet a connection")
        return direct

    async def _greet(self, direct: Direct) -> None:
        try:
            async with asyncio.timeout(self._handshake_s):
                route, answer = self._offers.pop(bytes(await direct.read(TICKET_BYTES)))
                route.attach(direct)
                await direct.write(answer)
        except OSError, KeyError:
            direct.abort()
        finally:
            del self._greeting[direct]


async def connect(address: str, offer: str, access: Access, timeout_ms: int) -> Direct | None:
    """Accept the offer of the server at ``address``, or return None if the stream stays on gRPC."""
    host, _, port = address.rpartition(":")
    # Behind a proxy or a forwarded port, the direct port on this host belongs to someone else.
    if not offer.startswith(f"{port} "):
        return None
    direct, found = Direct(FLOOD_BYTES), None
    try:
        _, direct_port, ticket, answer = offer.split()
        context = await in_thread(client_context, access) if access.has_tls else None
        async with asyncio.timeout(timeout_ms / 1000):
            connect = asyncio.get_running_loop().create_connection
            await patiently(
                lambda: connect(lambda: direct, host.strip("[]"), int(direct_port), ssl=context)
            )
            await direct.write(ticket.encode())
            if bytes(await direct.read(TICKET_BYTES)) == answer.encode():
                found = direct
                _log.debug("a stream to %s has a direct connection", address)
    except (OSError, ValueError, WoodpeckerError) as error:
        _log.info(
            "the direct port of %s is unreachable, so gRPC is used instead: %r", address, error
        )
    finally:
        if found is None:
            direct.abort()
    return found
