"""TLS between a socket's transport and a Kafka connection, which holds no received bytes back.

The TLS layers of asyncio and uvloop go on reading from the socket while their protocol is paused,
and discard what they hold when the stream ends. This one passes on all that it gets, and pauses the
socket itself, so a connection ends in the same way with and without TLS.
"""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, cast

from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.threads import Threads, post

HANDSHAKE_S = 60.0
HELLO_US, FINISH_US = 200, 400  # what the two steps of a handshake take on the event loop
# No connection is admitted while this many hellos wait for the thread, which answers them in order.
QUEUED_MOST = 64
EARLY_MAX_BYTES = 64 << 10
# OpenSSL's buffer never shrinks, so a large response passes through it in pieces.
PIECE_BYTES = 256 << 10


class Handshakes:
    """Is shared by the streams of one server.

    The answer to a client's hello needs a signature and a key exchange, which are almost half of
    what a new connection costs. OpenSSL computes them without the interpreter's lock, so they run
    on a thread. There is only one, because the context reloads its certificates in that step.

    Attributes:
        unfinished: The streams whose handshakes have neither succeeded nor failed.
        queued: The number of hellos that the thread has yet to answer.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.thread = Threads("woodpecker-tls", 1)
        self.unfinished: dict[TlsStream, None] = {}
        self.queued = 0


class TlsStream(asyncio.BufferedProtocol, asyncio.Transport):
    """Is the protocol of an accepted socket, and the transport of the protocol inside.

    Args:
        connect: Returns the protocol inside. It is called once the handshake has succeeded.
        received: A buffer that others may share, because nothing stays in it between calls.
    """

    def __init__(
        self, context: ssl.SSLContext, connect: Callable[[], asyncio.BufferedProtocol],
        received: memoryview, handshakes: Handshakes,
    ) -> None:  # fmt: skip
        super().__init__()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._connect = connect
        self._received = received
        self._handshakes = handshakes
        self._inner: asyncio.BufferedProtocol | None = None
        self._has_answered = False
        # While this is not None, the thread owns the state of TLS, and received bytes wait here.
        self._early: bytearray | None = None

    # --- as the socket's protocol ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._outer = cast("asyncio.Transport", transport)
        self._deadline = asyncio.get_running_loop().call_later(HANDSHAKE_S, self.abort)
        self._handshakes.unfinished[self] = None

    def connection_lost(self, exc: Exception | None) -> None:
        self._deadline.cancel()
        self._handshakes.unfinished.pop(self, None)
        if self._inner is not None:
            self._inner.connection_lost(exc)
            self._inner = None

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._received

    def buffer_updated(self, nbytes: int) -> None:
        data = self._received[:nbytes]
        if self._early is not None:
            self._early += data
        else:
            self._incoming.write(data)
        if self._has_answered:
            self._continue()
        elif self._early is None:
            self._early = bytearray()
            self._handshakes.queued += 1
            self._handshakes.thread.put(partial(self._answer_hello, asyncio.get_running_loop()))
        elif len(self._early) > EARLY_MAX_BYTES:
            self.abort()

    def _answer_hello(self, loop: asyncio.AbstractEventLoop) -> None:
        """Take the first step of the handshake on the thread, unless the client has left."""
        has_failed = True
        try:
            if self in self._handshakes.unfinished:
                self._tls.do_handshake()
        except ssl.SSLError as error:
            has_failed = not isinstance(error, ssl.SSLWantReadError)
        finally:
            post(loop, self._send_hello, has_failed)

    def _send_hello(self, has_failed: bool) -> None:  # noqa: FBT001  it is posted
        early, self._early = self._early, None
        self._handshakes.queued -= 1
        if self not in self._handshakes.unfinished:
            return
        self._handshakes.scheduler.charge(Kind.HANDSHAKE, HELLO_US)
        if has_failed:
            self.close()
        self._send()
        if early and not self.is_closing():
            self._incoming.write(early)
            self.buffer_updated(0)

    def _continue(self) -> None:
        try:
            self._decrypt(self._inner or self._shake_hands())
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError:
            self.close()
        self._send()

    def pause_writing(self) -> None:
        if self._inner is not None:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._inner is not None:
            self._inner.resume_writing()

    def _shake_hands(self) -> asyncio.BufferedProtocol:
        self._tls.do_handshake()
        self._handshakes.scheduler.charge(Kind.HANDSHAKE, FINISH_US)
        self._deadline.cancel()
        self._handshakes.unfinished.pop(self, None)
        self._inner = self._connect()
        self._inner.connection_made(self)
        return self._inner

    def _decrypt(self, inner: asyncio.BufferedProtocol) -> None:
        """Pass on all complete records. Raises: SSLError, also if one is incomplete or the last."""
        incoming, tls = self._incoming, self._tls
        while incoming.pending or tls.pending():
            space, filled = cast("memoryview", inner.get_buffer(-1)), 0
            try:
                while filled < len(space) and (incoming.pending or tls.pending()):
                    # With a buffer, this returns a count, whatever its annotation says.
                    size = cast("int", tls.read(len(space) - filled, space[filled:]))
                    if not size:
                        raise ssl.SSLZeroReturnError
                    filled += size
            finally:
                if filled:
                    inner.buffer_updated(filled)

    def _send(self) -> None:
        if self._outgoing.pending and not self._outer.is_closing():
            self._has_answered = True
            self._outer.write(self._outgoing.read())

    # --- as the transport of the protocol inside ---

    def get_extra_info(self, name: str, default: Any = None) -> Any:  # noqa: ANN401  as in asyncio
        if name == "ssl_object":
            return self._tls
        if name == "peercert":
            return self._tls.getpeercert()
        return self._outer.get_extra_info(name, default)

    def writelines(self, list_of_data: Iterable[Any]) -> None:
        data = memoryview(b"".join(list_of_data))
        try:
            for begin in range(0, len(data), PIECE_BYTES):
                self._tls.write(data[begin : begin + PIECE_BYTES])
                self._send()
        except ssl.SSLError:
            self.abort()

    def get_write_buffer_size(self) -> int:
        return self._outer.get_write_buffer_size()

    def pause_reading(self) -> None:
        self._outer.pause_reading()

    def resume_reading(self) -> None:
        self._outer.resume_reading()

    def is_closing(self) -> bool:
        return self._outer.is_closing()

    def close(self) -> None:
        """Send what is left and TLS's closing alert, without waiting for that of the client."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        self._send()
        self._outer.close()

    def abort(self) -> None:
        self._outer.abort()
