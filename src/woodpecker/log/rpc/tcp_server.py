"""Serves a node's handler over TCP, with handshakes and flow control."""

import asyncio
import errno
import socket
import ssl
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.tls import Certificates
from woodpecker.base.text import counted
from woodpecker.errors import Corrupt, InvalidRequest, Overloaded, Unavailable
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.frames import MAX_META_BYTES, SCRATCH_BYTES, Frame, encode
from woodpecker.log.formats.messages import Challenge, Hello, Ping, RefusedReply
from woodpecker.log.rpc import hello
from woodpecker.log.rpc.base import Handler
from woodpecker.log.rpc.dispatcher import Dispatcher, RequestLoad
from woodpecker.log.rpc.handshake_limiter import HandshakeLimiter
from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp_stream import TcpStream
from woodpecker.observability.refusals import Refusals

BACKLOG = 1024
CLOSE_TIMEOUT_S = 2.0
RETRY_MS = 200  # the pause after accept fails for lack of descriptors or memory
_NO_ROOM = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


class TcpServer:
    """``Server`` of ``handler`` on one listening socket. One event loop; see ``tcp.serve``."""

    def __init__(
        self,
        handler: Handler,
        runtime: Runtime,
        settings: WireSettings,
        *,
        keyring: Keyring,
        tls: Certificates,
    ) -> None:
        self.handler = handler
        self.runtime = runtime
        self.settings = settings
        self.keyring = keyring
        self.load = RequestLoad()
        self.refusals = Refusals(runtime, "this node")
        self._tls = tls
        self._scratch = memoryview(bytearray(SCRATCH_BYTES))
        self._connections: dict[Connection, None] = {}
        self.starved: dict[Connection, None] = {}  # paused until the total load drops
        self._handshakes = HandshakeLimiter(
            runtime, settings.max_half_open, settings.half_open_patience_ms
        )
        self._listener: socket.socket | None = None
        self._scope = Scope(runtime)
        self._address = ""

    async def bind(self, host: str, port: int) -> None:
        """Bind the address, without accepting connections yet.

        Raises: Unavailable: the address is taken, or not of this machine.
        """
        loop = asyncio.get_running_loop()
        try:
            infos = await loop.getaddrinfo(
                host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
            family, kind, protocol, _, address = infos[0]
            self._listener = socket.socket(family, kind, protocol)
            self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._listener.settimeout(0)
            self._listener.bind(address)
        except OSError as error:
            if self._listener is not None:
                self._listener.close()
            raise Unavailable(f"cannot listen on {host}:{port}: {error.strerror}") from error
        shown = f"[{host}]" if ":" in host else host
        self._address = f"{shown}:{self._listener.getsockname()[1]}"

    def listen(self) -> None:
        """Start accepting clients, after ``bind``. Raises: Unavailable: the address is taken."""
        assert self._listener is not None
        try:
            self._listener.listen(BACKLOG)
        except OSError as error:
            raise Unavailable(f"cannot listen on {self._address}: {error.strerror}") from error
        self._scope.loop(partial(self._accept, self._listener), "wire: accept")

    # --- Server ---

    @property
    def address(self) -> str:
        return self._address

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    async def close(self) -> None:
        await self._scope.close()
        if self._listener is not None:
            self._listener.close()
        closing = list(self._connections)
        for connection in closing:
            connection.stream.close("the node closed the connection")
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                for connection in closing:
                    await connection.closed.wait()
        for connection in closing:
            connection.stream.abort("the node closed the connection")

    def demand(self, secrets: Sequence[str]) -> None:
        """Demand one of the store's secrets from now on, and end the connections that proved none.

        Without any, everybody is admitted. Use it only on a server without a configured secret.
        """
        before = self.keyring.for_nodes
        self.keyring.keep(secrets)
        if (valid := self.keyring.for_nodes) and valid != before:
            for connection in list(self._connections):
                if connection.is_greeted and connection.secret not in valid:
                    connection.stream.abort("the node demands another secret")

    # --- for connections ---

    @property
    def unanswered_bytes(self) -> int:
        """The flow control cost of the unanswered requests of all connections."""
        return self.load.bytes

    @property
    def is_full(self) -> bool:
        """Whether the unanswered requests exceed the server's limit."""
        return self.load.bytes > self.settings.max_unanswered_total_bytes

    def starve(self, connection: Connection) -> None:
        """Register a connection that must wait until the server is no longer full."""
        self.starved[connection] = None

    def feed(self) -> None:
        """Resume the waiting connections, unless the server is still full."""
        if not self.is_full:
            starved, self.starved = self.starved, {}
            for connection in starved:
                connection.update_flow_control()

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has ended."""
        self._connections.pop(connection, None)
        self.starved.pop(connection, None)
        self.feed()

    # --- accepting ---

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._handshakes.room()
            try:
                sock, peer = await loop.sock_accept(listener)
            except OSError as error:
                if error.errno in _NO_ROOM:
                    await self.runtime.sleep_ms(RETRY_MS)
                continue
            task = self._scope.background(self._admit(sock, peer[0]), "wire: hello")
            self._handshakes.enter(task, peer[0])
            task.add_done_callback(self._handshakes.leave)

    async def _admit(self, sock: socket.socket, host: str) -> None:
        """Set up an accepted socket and complete its handshake within the timeout."""
        if len(self._connections) >= self.settings.max_connections:
            self._reject(sock)
            return
        connection = Connection(self, self._scratch, host)
        self._connections[connection] = None
        loop = asyncio.get_running_loop()
        seconds = self.settings.hello_timeout_ms / 1000
        tls = self._tls.context
        try:
            async with asyncio.timeout(seconds):
                await loop.connect_accepted_socket(
                    lambda: connection.stream,
                    sock,
                    ssl=tls,
                    ssl_handshake_timeout=seconds if tls else None,
                    ssl_shutdown_timeout=CLOSE_TIMEOUT_S if tls else None,
                )
                await connection.greeted.wait()
        except ssl.SSLError as error:
            self.refusals.add(host, f"TLS: {error.reason or error}")
            connection.stream.abort("no hello")
        except TimeoutError, OSError:  # the peer has not authenticated
            connection.stream.abort("no hello")
        except BaseException:
            connection.stream.abort("the node closed the connection")
            raise
        finally:
            if not connection.is_greeted:
                self.forget(connection)
            if not connection.stream.is_made:
                sock.close()
                connection.stream.connection_lost(None)

    def _reject(self, sock: socket.socket) -> None:
        most = self.settings.max_connections
        refusal = RefusedReply(
            code=Overloaded.code,
            text=f"the node has {counted(most, 'connection')}, which is its limit",
        )
        with suppress(OSError):
            if self._tls.context is None:
                sock.send(encode(refusal))
        sock.close()


class Connection:
    """One client's connection: owner of its stream."""

    def __init__(self, server: TcpServer, scratch: memoryview, host: str) -> None:
        self._server = server
        self._host = host
        self._dispatcher = Dispatcher(server.handler, self._send, self._relieved, server.load)
        self.stream = TcpStream(self, server.settings, self._dispatcher.allocate, scratch)
        self.stream.parser.max_meta_bytes = hello.MAX_HELLO_BYTES
        self.stream.parser.max_payload_bytes = 0
        self.greeted = asyncio.Event()  # also set if the connection ends first
        self.closed = asyncio.Event()
        self.is_greeted = False
        self.secret = b""  # the one that the client has proved
        self._max_unanswered_bytes = server.settings.max_unanswered_bytes
        self._asked: Challenge | None = None

    def connected(self) -> None:
        """Start the handshake by sending the challenge."""
        runtime = self._server.runtime
        nonce = bytes.fromhex(runtime.token() + runtime.token())
        self._asked = hello.challenge(self._server.keyring.for_nodes, nonce)
        self.stream.send(encode(self._asked))

    def took(self, frame: Frame) -> None:
        """Handle a request or a handshake message."""
        if self.is_greeted:
            self._dispatcher.take(frame)
            if (
                self._dispatcher.unanswered_bytes > self._max_unanswered_bytes
                or self._server.is_full
            ):
                self.update_flow_control(has_payload=bool(frame.payload))
        elif isinstance(frame.message, Hello):
            self._took_hello(frame.message, frame.request_id)
        elif not isinstance(frame.message, Ping):
            raise Corrupt(f"a {type(frame.message).__name__} before the hello", where="wire")

    def drained(self) -> None:
        """Recheck flow control, now that all replies have been sent."""
        self.update_flow_control()

    def broken(self, why: str, error: Exception | None) -> None:
        """Clean up, and drop the replies to requests that are still being served."""
        self._dispatcher.close()
        self._server.forget(self)
        self.greeted.set()
        self.closed.set()

    def update_flow_control(self, *, has_payload: bool = False) -> None:
        """Pause or resume reading according to the limits in ``WireSettings``."""
        settings, server = self._server.settings, self._server
        has_enough = (
            self._dispatcher.unanswered_bytes > settings.max_unanswered_bytes
            or self.stream.unsent_bytes > settings.max_unsent_bytes
        )
        is_starved = not has_enough and server.is_full and (has_payload or self.stream.is_paused)
        if is_starved:
            server.starve(self)
        self.stream.pause(should=has_enough or is_starved)

    def _took_hello(self, said: Hello, number: int) -> None:
        assert self._asked is not None
        server = self._server
        try:
            self.secret = hello.check_hello(said, self._asked, server.keyring.for_nodes)
        except InvalidRequest as error:
            server.refusals.add(self._host, str(error))
            self.stream.send(encode(RefusedReply(code=error.code, text=str(error)), number))
            self.stream.close("refused")
            return
        self.is_greeted = True
        self.stream.parser.max_meta_bytes = MAX_META_BYTES
        self.stream.parser.max_payload_bytes = server.settings.max_payload_bytes
        welcome = hello.welcome(
            server.handler.welcome(),
            said,
            self._asked,
            self.secret,
            server.settings.max_payload_bytes,
        )
        self.stream.send(encode(welcome, number))
        self.greeted.set()

    def _send(self, head: bytes, parts: Sequence[Buffer]) -> None:
        self.stream.send(head, parts)
        if self.stream.unsent_bytes > self._server.settings.max_unsent_bytes:
            self.update_flow_control()

    def _relieved(self) -> None:
        if self.stream.is_paused:
            self.update_flow_control()
        if self._server.starved:
            self._server.feed()
