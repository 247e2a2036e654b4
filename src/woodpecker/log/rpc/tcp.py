"""The ports over TCP, with or without TLS: ``TcpTransport`` for clients, ``serve`` for nodes."""

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.thread_starts import patiently
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.tls import Certificates, client_context, server_context, why_refused
from woodpecker.errors import Closed, InvalidRequest, Unavailable
from woodpecker.log.formats.frames import SCRATCH_BYTES
from woodpecker.log.formats.messages import Challenge, Hello, Welcome
from woodpecker.log.rpc import hello
from woodpecker.log.rpc.base import Handler
from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp_link import TcpLink
from woodpecker.log.rpc.tcp_server import CLOSE_TIMEOUT_S, TcpServer


async def serve(
    handler: Handler,
    host: str,
    port: int,
    runtime: Runtime,
    access: Access | None = None,
    settings: WireSettings | None = None,
) -> TcpServer:
    """Serve ``handler`` on ``host:port`` (0: any free port); clients must know the secret, if there is one.

    Raises: Unavailable: the address is taken, or not of this machine. InvalidRequest: TLS files.
    """
    server = await bind(handler, host, port, runtime, access, settings)
    server.listen()
    return server


async def bind(
    handler: Handler,
    host: str,
    port: int,
    runtime: Runtime,
    access: Access | None = None,
    settings: WireSettings | None = None,
) -> TcpServer:
    """Like ``serve``, but only bind, so that the address is known before ``TcpServer.listen``."""
    access = access or Access()
    server = TcpServer(
        handler,
        runtime,
        settings or WireSettings(),
        keyring=Keyring(access, runtime),
        tls=Certificates(access, server_context),
    )
    await server.bind(host, port)
    return server


class TcpTransport:
    """The ``Transport`` over TCP. Use it on one event loop.

    Args:
        load_secrets: reads the secrets in the store. It is called when a node refuses a client
            that has no configured secret.

    Raises: InvalidRequest, from the constructor: the TLS files are invalid.
    """

    def __init__(
        self,
        runtime: Runtime,
        access: Access | None = None,
        settings: WireSettings | None = None,
        load_secrets: Callable[[], Awaitable[Sequence[str]]] | None = None,
    ) -> None:
        self._load_secrets = load_secrets
        access = access or Access()
        self._runtime = runtime
        self._keyring = Keyring(access, runtime)
        self._tls = Certificates(access, client_context)
        self._access = access
        self._settings = settings or WireSettings()
        self._scratch = memoryview(bytearray(SCRATCH_BYTES))
        self._links: dict[TcpLink, None] = {}
        self._is_closed = False
        self._client = f"{socket.gethostname()}, process {os.getpid()}"

    async def connect(self, address: str, *, timeout_ms: int) -> TcpLink:
        tried = self._keyring.for_nodes
        try:
            return await self._connect(address, timeout_ms)
        except InvalidRequest:
            if self._keyring.given or self._load_secrets is None:
                raise
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    secrets = await self._load_secrets()
            except TimeoutError:
                raise Unavailable(
                    f"node at {address}: the cluster's secret could not be read from the store "
                    f"within {timeout_ms} ms"
                ) from None
            # If the metadata is lost, running nodes still go by the last secret.
            if secrets:
                self._keyring.keep(secrets)
            if self._keyring.for_nodes == tried:
                raise
        return await self._connect(address, timeout_ms)

    async def _connect(self, address: str, timeout_ms: int) -> TcpLink:
        self._check_open()
        host, port = split_address(address)
        link = TcpLink(
            address, self._settings, self._scratch, self._greet, self._check, self._ended
        )
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._open(link, host, port, timeout_ms)
                await self._greeted(link)
            self._check_open()
        except TimeoutError:
            link.give_up()
            raise Unavailable(
                f"node at {address}: no hello within {timeout_ms} ms (does it expect TLS?)"
                if link.stream.is_made
                else f"node at {address}: no connection within {timeout_ms} ms"
            ) from None
        except BaseException:
            link.give_up()
            raise
        if link.is_open:
            self._links[link] = None
        return link

    async def close(self) -> None:
        self._is_closed = True
        for link in list(self._links):
            await link.close()

    async def _open(self, link: TcpLink, host: str, port: int, timeout_ms: int) -> None:
        loop = asyncio.get_running_loop()
        tls = self._tls.context
        try:
            await patiently(
                lambda: loop.create_connection(
                    lambda: link.stream,
                    host,
                    port,
                    ssl=tls,
                    ssl_handshake_timeout=timeout_ms / 1000 if tls else None,
                    ssl_shutdown_timeout=CLOSE_TIMEOUT_S if tls else None,
                )
            )
        except ssl.SSLError as error:
            raise InvalidRequest(f"node at {host}:{port}: TLS failed: {error}") from error
        except OSError as error:
            why = error.strerror or str(error) or type(error).__name__
            raise Unavailable(f"node at {host}:{port}: {why}") from error

    async def _greeted(self, link: TcpLink) -> None:
        try:
            await link.greeted
        except Unavailable as error:
            host, port = split_address(link.address)
            if not self._access.has_tls or not (why := await why_refused(host, port, self._access)):
                raise
            raise InvalidRequest(f"node at {link.address}: {why}") from error

    def _greet(self, asked: Challenge) -> Hello:
        nonce = bytes.fromhex(self._runtime.token() + self._runtime.token())
        return hello.answer(asked, self._secrets_for(asked), nonce, self._client)

    def _check(self, told: Welcome, said: Hello, asked: Challenge) -> None:
        hello.check_welcome(told, said, asked, self._secrets_for(asked))

    def _secrets_for(self, asked: Challenge) -> Sequence[bytes]:
        """A configured secret must be asked for, while the store's is shown only on demand."""
        return self._keyring.given if asked.auth == "none" else self._keyring.for_nodes

    def _check_open(self) -> None:
        if self._is_closed:
            raise Closed("this client is closed: it cannot connect to nodes")

    def _ended(self, link: TcpLink) -> None:
        self._links.pop(link, None)


def split_address(address: str) -> tuple[str, int]:
    """Host and port of ``host:port`` or ``[host]:port``. Raises: InvalidRequest."""
    host, _, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65_536:
        raise InvalidRequest(f"{address!r} is not a node address: host:port is expected")
    return host, int(port)
