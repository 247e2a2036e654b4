"""A direct connection: the frames of one stream on a socket of their own, each behind its length (u32, big-endian).

It costs less processor time than gRPC does in Python. ``grpc_route.py`` says when a stream uses one.
"""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress
from struct import Struct
from typing import cast

from woodpecker.host.sockets import keep_alive

_LENGTH = Struct(">I")
LEAST_BYTES, KEPT_BYTES = 16 << 10, 4 << 20  # of the buffer
JOINED_BYTES = 64 << 10  # up to here a copy costs less than a system call
HELD_BYTES = 4 << 10  # of small frames that wait for the next one
IDLE_S = 5
PROBE_S = 5
DEAD_MS = 60_000  # also of a peer that lives and reads nothing


class Direct(asyncio.BufferedProtocol):
    """One task reads, one writes. Both raise ConnectionError once the connection is lost."""

    def __init__(self) -> None:
        self.lost = asyncio.Event()
        self._transport: asyncio.Transport | None = None
        self._buffer = memoryview(bytearray(LEAST_BYTES))
        self._start = self._end = 0  # of what came and was not read
        self._wanted = 0
        self._unsent = b""
        self._is_deaf = self._is_between_frames = False
        self._shrinking: asyncio.TimerHandle | None = None
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()

    async def read(self, max_bytes: int) -> memoryview:
        """The next frame, good until the next call."""
        # One timer serves many frames, because a timer costs as much as a small frame.
        if self._shrinking is None and len(self._buffer) > LEAST_BYTES:
            self._shrinking = asyncio.get_running_loop().call_later(IDLE_S, self._shrink)
        self._is_between_frames = True
        try:
            (size_bytes,) = _LENGTH.unpack(await self._take(_LENGTH.size))
        finally:
            self._is_between_frames = False
        if size_bytes > max_bytes:
            self.abort()
            raise ConnectionError(f"a frame of {size_bytes} bytes; the limit is {max_bytes}")
        return await self._take(size_bytes)

    async def write(self, frame: bytes, *, has_more: bool = False) -> None:
        """Send it as soon as the network has taken those before.

        Args:
            has_more: another frame follows at once, so small ones may share its system call.
        """
        await self._writable.wait()
        transport = self._open()
        head, self._unsent = self._unsent + _LENGTH.pack(len(frame)), b""
        if len(frame) > JOINED_BYTES:
            transport.write(head)
            transport.write(memoryview(frame))
        elif has_more and len(head) + len(frame) <= HELD_BYTES:
            self._unsent = head + frame
        else:
            transport.write(head + frame)

    def stop_listening(self) -> None:
        """Drop what comes from now on; only so is the peer's end seen behind it."""
        self._is_deaf = True
        self._start = self._end = 0
        self._open().resume_reading()

    def abort(self) -> None:
        """End it at once, or as soon as it is made. Idempotent."""
        if self._transport is not None and not self.lost.is_set():
            if not self._transport.is_closing():
                _shut_down(self._transport.get_extra_info("socket"))
            self._transport.abort()
        self.connection_lost(None)

    def _open(self) -> asyncio.Transport:
        if self._transport is None or self.lost.is_set() or self._transport.is_closing():
            raise ConnectionError("the direct connection is lost")
        return self._transport

    async def _take(self, size_bytes: int) -> memoryview:
        self._wanted = size_bytes
        while self._end - self._start < size_bytes:
            self._readable.clear()
            if self._transport is not None or self.lost.is_set():
                self._make_room(size_bytes)
                self._open().resume_reading()
            await self._readable.wait()
        self._start += size_bytes
        return self._buffer[self._start - size_bytes : self._start]

    def _shrink(self) -> None:
        """Give a large buffer back. A busy connection grows it again, once in ``IDLE_S`` at most."""
        self._shrinking = None
        if self._is_between_frames and not self._end:
            self._buffer = memoryview(bytearray(LEAST_BYTES))

    def _make_room(self, size_bytes: int) -> None:
        """A large frame gets room as its bytes come, not as its length says."""
        held, room = self._buffer[self._start : self._end], len(self._buffer)
        if held and self._start + size_bytes <= room:
            return
        if len(held) == room:
            self._buffer = memoryview(bytearray(min(4 * room, size_bytes + LEAST_BYTES)))
        elif not held and room > KEPT_BYTES:
            self._buffer = memoryview(bytearray(KEPT_BYTES))
        self._buffer[: len(held)] = held
        self._start, self._end = 0, len(held)

    # --- what the loop tells ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._writable.set()
        if self.lost.is_set():
            self._transport.abort()
        else:
            # A firewall may drop this connection while that of gRPC stays open.
            keep_alive(transport.get_extra_info("socket"), after_s=PROBE_S, dead_ms=DEAD_MS)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_deaf:
            return
        self._end += nbytes
        is_full = self._end == len(self._buffer)
        if is_full and self._transport is not None:
            self._transport.pause_reading()
        if is_full or self._end - self._start >= self._wanted:
            self._readable.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._shrinking is not None:
            self._shrinking.cancel()
        for event in (self.lost, self._readable, self._writable):
            event.set()


def _shut_down(sock: socket.socket | None) -> None:
    """Closing alone tells the peer nothing while a forked child has the socket too."""
    if sock is not None:
        with suppress(OSError), socket.socket(fileno=os.dup(sock.fileno())) as same:
            same.shutdown(socket.SHUT_RDWR)
