"""One TCP connection with framing and heartbeats, as used by both clients and servers."""

import asyncio
import socket
from collections.abc import Sequence
from typing import Protocol, cast

from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.frames import Allocate, Frame, Parser, encode
from woodpecker.log.formats.messages import Ping
from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp_outbox import TcpOutbox

_PING = encode(Ping())


class ConnectionUser(Protocol):
    """The owner of a connection, which receives its frames and events."""

    def connected(self) -> None:
        """Called when frames can be sent."""

    def took(self, frame: Frame) -> None:
        """Handle a received frame. Raises: Corrupt, InvalidRequest: it is not allowed here."""

    def drained(self) -> None:
        """Called when all queued data has been sent."""

    def broken(self, why: str, error: Exception | None) -> None:
        """Handle the end of the connection. ``error`` is its cause, such as a bad frame or TLS."""


class _Nobody:
    """The owner of a connection that has ended."""

    def connected(self) -> None: ...

    def took(self, frame: Frame) -> None: ...

    def drained(self) -> None: ...

    def broken(self, why: str, error: Exception | None) -> None: ...


class TcpStream(asyncio.BufferedProtocol):
    """Sends and receives frames, and aborts the connection if the peer stops responding.

    It sends a ping when it is otherwise idle. Create it before the connection exists, and use it on
    one event loop.

    Args:
        scratch: the receive buffer, shared by all connections of a loop.

    Attributes:
        parser: the frame parser, whose limits may be changed.
        is_paused: whether reading is paused.
        is_made: whether there ever was a connection.
    """

    def __init__(
        self, owner: ConnectionUser, settings: WireSettings, allocate: Allocate, scratch: memoryview
    ) -> None:
        self.parser = Parser(allocate, scratch)
        self._owner = owner
        self._settings = settings
        self._transport: asyncio.Transport | None = None
        self._outbox: TcpOutbox | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._why = ""
        self._error: Exception | None = None
        self._has_sent = False  # since the last tick
        self._has_heard = False
        self._silent_ms = 0
        self.is_paused = False
        self.is_made = False
        self._is_lost = False

    # --- for the owner ---

    def send(self, head: bytes, parts: Sequence[Buffer] = ()) -> None:
        """Send a frame; on a broken connection it is dropped."""
        if self._outbox is not None and not self._is_lost:
            self._has_sent = True
            self._outbox.put(head, parts)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that the network has not taken."""
        return 0 if self._outbox is None or self._is_lost else self._outbox.unsent_bytes

    def pause(self, *, should: bool) -> None:
        """Pause or resume reading."""
        if should is self.is_paused or self._transport is None or self._is_lost:
            return
        self.is_paused = should
        if should:
            self._transport.pause_reading()
        else:
            self._silent_ms = 0
            self._transport.resume_reading()

    def close(self, why: str) -> None:
        """Flush and close the connection, or abort it if the socket cannot take all queued data."""
        if self._transport is None or self._is_lost:
            return
        self._why = self._why or why
        if self._outbox is not None:
            self._outbox.flush()
        if self.unsent_bytes:
            self._transport.abort()
        else:
            self._transport.close()

    def abort(self, why: str, error: Exception | None = None) -> None:
        """Break the connection; one that has ended stays as it is."""
        if self._is_lost:
            return
        self._why = self._why or why
        self._error = self._error or error
        if self._transport is not None:
            self._transport.abort()

    # --- for asyncio ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set up the connection and notify its owner."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's has another base
        self.is_made = True
        _tune(transport.get_extra_info("socket"))
        self._outbox = TcpOutbox(self._transport, self._cannot_send)
        self._set_timer()
        if self._why:  # it was aborted before it connected
            self._transport.abort()
        else:
            self._owner.connected()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer to receive into."""
        return self.parser.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Parse the received bytes, and pass complete frames to the owner."""
        self._has_heard = True
        if self._outbox is not None:
            self._outbox.is_awaited = True
        try:
            for frame in self.parser.received(nbytes):
                self._owner.took(frame)
        except (Corrupt, InvalidRequest) as error:
            self.abort(f"it sent an invalid frame: {error}", error)

    def eof_received(self) -> None:
        """The peer has closed; asyncio closes in return."""
        self._why = self._why or "the other side closed the connection"

    def pause_writing(self) -> None:
        """Stop sending, because the socket is full."""
        if self._outbox is not None:
            self._outbox.block()

    def resume_writing(self) -> None:
        """Resume sending, because the socket has space again."""
        if self._outbox is not None:
            self._outbox.unblock()
            # Defer the send, because asyncio ends a connection twice if it breaks in this call.
            asyncio.get_running_loop().call_soon(self._send_more)

    def _send_more(self) -> None:
        if self._outbox is not None and not self._is_lost:
            self._outbox.flush()
            if not self._outbox.unsent_bytes:
                self._owner.drained()

    def connection_lost(self, exc: Exception | None) -> None:
        """Clean up and notify the owner."""
        self._is_lost = True
        if self._timer is not None:
            self._timer.cancel()
        if self._outbox is not None:
            self._outbox.close()
        owner, error = self._owner, self._error or exc
        # Each of these refers to this stream, which would then stay until a garbage collection.
        self._owner = _Nobody()
        self._transport = self._outbox = self._timer = self._error = None
        owner.broken(self._why or _text(exc), error)

    # --- heartbeats ---

    def _set_timer(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._settings.keepalive_ms / 1000, self._tick)

    def _tick(self) -> None:
        """Send a ping if idle, and abort if the peer has been silent for too long.

        Silence is counted in ticks and not by a clock, so a process that was itself paused does not
        blame its peer.
        """
        self._set_timer()
        if not self._has_sent and not self.unsent_bytes:
            self.send(_PING)
        heard = self._has_heard or self.is_paused
        self._silent_ms = 0 if heard else self._silent_ms + self._settings.keepalive_ms
        self._has_sent = self._has_heard = False
        if self._silent_ms >= self._settings.dead_after_ms:
            self.abort(f"it has not responded for {self._silent_ms} ms")

    def _cannot_send(self, error: OSError) -> None:
        self.abort(_text(error))


def _text(error: Exception | None) -> str:
    why = (error.strerror if isinstance(error, OSError) else "") or str(error or "")
    return why or "the connection was lost"


def _tune(sock: socket.socket) -> None:
    # TCP_USER_TIMEOUT is not set, because it also ends connections to a live peer that has paused
    # reading.
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
