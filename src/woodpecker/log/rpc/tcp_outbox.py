"""Sends a connection's data in order, as fast as the network allows, without joining large parts."""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice

from woodpecker.base.host.system import CAN_WRITEV
from woodpecker.log.formats.compression import Buffer

PARTS_AT_ONCE = 256  # of one system call
FULL_PARTS = 64  # with this many parts queued, send without waiting for the iteration's end
SLICE_BYTES = 64 << 10  # the most that is copied when the socket is full, or joined for TLS


class TcpOutbox:
    """The sending half of one connection.

    The first frame after anything was received is sent at once, so that the peer can start on it.
    Later frames are sent together at the end of the event loop's iteration, or when there are many.
    Parts are written to the socket without copying. Only when it is full is one slice handed to
    asyncio's transport, which then waits for space.

    Args:
        failed: called with the error if a send fails.
    Attributes:
        is_awaited: data was received since the last frame was put. The receiving half sets it.
    """

    def __init__(self, transport: asyncio.Transport, failed: Callable[[OSError], None]) -> None:
        self.is_awaited = True
        self._transport = transport
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._is_plain = transport.get_extra_info("sslcontext") is None
        self._socket = transport.get_extra_info("socket").fileno()
        self._parts: deque[Buffer] = deque()
        self._bytes = 0
        self._is_blocked = False  # the transport has something left: the socket is full
        self._is_corked = False  # a flush is scheduled for the end of this iteration
        self._is_closed = False
        # Get a callback as soon as any byte is buffered. asyncio reads the limit as "at least" for
        # TLS and as "more than" for plain sockets.
        transport.set_write_buffer_limits(high=0 if self._is_plain else 1, low=0)

    @property
    def unsent_bytes(self) -> int:
        """Bytes that the network has not taken."""
        if not self._is_blocked:
            return self._bytes
        return self._bytes + self._transport.get_write_buffer_size()

    def put(self, head: bytes, parts: Sequence[Buffer] = ()) -> None:
        """Send a frame."""
        self._parts.append(head)
        self._bytes += len(head)
        for part in parts:
            self._parts.append(part)
            self._bytes += len(part)
        if self._is_corked:
            if len(self._parts) >= FULL_PARTS:
                self.flush()
        elif self.is_awaited:
            self.flush()
        else:
            self._is_corked = True
            self._loop.call_soon(self._uncork)
        self.is_awaited = False

    def block(self) -> None:
        """Stop sending, because the socket is full and the transport is buffering."""
        self._is_blocked = True

    def unblock(self) -> None:
        """Allow ``flush`` to send again, because the transport's buffer is empty."""
        self._is_blocked = False

    def close(self) -> None:
        """Drop the queued data and stop sending."""
        self._is_closed = True
        self._parts.clear()
        self._bytes = 0

    def flush(self) -> None:
        """Send what the socket takes now."""
        while self._parts and not self._is_blocked and not self._is_closed:
            # A closing transport drops its slices: what we wrote after them would follow a gap.
            if self._transport.is_closing():
                return
            if self._is_plain and CAN_WRITEV:
                self._write()
            else:
                self._hand_over()

    def _uncork(self) -> None:
        self._is_corked = False
        self.flush()

    def _write(self) -> None:
        is_few = len(self._parts) <= PARTS_AT_ONCE
        parts = self._parts if is_few else list(islice(self._parts, PARTS_AT_ONCE))
        try:
            sent = os.writev(self._socket, parts)
        except BlockingIOError, InterruptedError:
            sent = 0
        except OSError as error:
            self.close()
            self._failed(error)
            return
        self._bytes -= sent
        if not self._bytes:
            self._parts.clear()
            return
        while self._parts and sent >= len(self._parts[0]):
            sent -= len(self._parts.popleft())
        if sent:
            self._parts[0] = memoryview(self._parts[0])[sent:]
        if self._parts:
            self._hand_over()

    def _hand_over(self) -> None:
        """Give the transport about one slice: small parts together, or the beginning of a large one."""
        slices: list[Buffer] = []
        room = SLICE_BYTES
        while self._parts and room > 0:
            part = self._parts.popleft()
            if len(part) > room:
                view = memoryview(part)
                self._parts.appendleft(view[room:])
                part = view[:room]
            slices.append(part)
            room -= len(part)
        self._bytes -= SLICE_BYTES - room
        self._transport.write(b"".join(slices))
