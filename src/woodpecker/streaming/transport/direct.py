"""A direct connection carries the frames of one stream on a socket of its own.

Each frame follows its length, a big-endian u32. In Python this costs less CPU time than gRPC.
``grpc_route.py`` decides when a stream uses such a connection.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from struct import Struct
from typing import cast

from woodpecker.base.host.buffer_pool import BUFFERS
from woodpecker.base.host.sockets import keep_alive, unsent_bytes
from woodpecker.streaming.core.memory import SMALL_BYTES
from woodpecker.streaming.ports import FrameMemory

_LENGTH = Struct(">I")
_LENGTH_BYTES = _LENGTH.size
LEAST_BYTES, KEPT_BYTES = 16 << 10, 4 << 20  # sizes of the receive buffer
FLOOD_BYTES = 256 << 10  # the size to which a client's buffer grows for many small frames
POOLED_BYTES = 256 << 10  # a smaller buffer is cleared faster than the pool finds one
JOINED_BYTES = 64 << 10  # up to this size, a copy costs less than a system call
HELD_BYTES = 4 << 10  # small frames may wait for the next one, up to this total
# A frame that passes through the writing task takes two iterations of the event loop, in which a
# busy server accepts much more from producers. So this much may skip the task between two such frames.
PROMPT_BYTES = 8 << 20
IDLE_S = 5
PROBE_S = 5
DEAD_MS = 60_000  # also applies to a peer that is alive but reads nothing

Take = Callable[[memoryview], bool]
"""Handles a frame without waiting, or returns False to leave it to the reading task."""


class Pieces:
    """The bytes of a frame, which a direct connection sends without joining them."""

    __slots__ = ("_size_bytes", "parts")

    def __init__(self, *parts: bytes | memoryview) -> None:
        self.parts, self._size_bytes = parts, sum(map(len, parts))

    def __len__(self) -> int:
        return self._size_bytes

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)


Encoded = bytes | Pieces


class Direct(asyncio.BufferedProtocol):
    """One task may read while another writes. Both get a ConnectionError if the connection is lost.

    Args:
        flood_bytes: a buffer that small frames have filled grows to this size, because the event
            loop reads at most one buffer in an iteration.

    Attributes:
        prompt_max_bytes: ``write_soon`` also takes large frames up to this size.
    """

    def __init__(self, flood_bytes: int = LEAST_BYTES) -> None:
        self.lost = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._buffer = memoryview(bytearray(LEAST_BYTES))
        self._flood_bytes = flood_bytes
        self._start = self._end = 0  # the bytes that have arrived but are not read yet
        self._wanted = 0
        self._unsent = b""
        self.prompt_max_bytes = self._prompt_bytes = 0
        self._take_at_once: Take | None = None
        self._is_deaf = self._is_between_frames = self._may_write = False
        self._shrinking: asyncio.TimerHandle | None = None
        self._readable = asyncio.Event()
        self._writable = asyncio.Event()

    async def read(
        self, max_bytes: int, take: Take | None = None, memory: FrameMemory | None = None
    ) -> memoryview:
        """Return the next frame, which is valid until the next call.

        Args:
            take: is offered the small frames that arrive while this waits, which spares waking it.
            memory: must cover a large frame before it is read. The caller releases it.
        """
        # One timer serves many frames, because a timer costs as much as a small frame.
        if self._shrinking is None and len(self._buffer) > LEAST_BYTES:
            self._shrinking = self._loop.call_later(IDLE_S, self._shrink)
        self._is_between_frames = True
        self._take_at_once = take if max_bytes >= LEAST_BYTES else None
        try:
            (size_bytes,) = _LENGTH.unpack(await self._take(_LENGTH_BYTES))
        finally:
            self._is_between_frames, self._take_at_once = False, None
        if size_bytes > max_bytes:
            self.abort()
            raise ConnectionError(f"a frame of {size_bytes} bytes; the limit is {max_bytes}")
        if memory is None or size_bytes <= SMALL_BYTES:
            return await self._take(size_bytes)
        # A trickle of single bytes does not count as progress.
        await memory.reserve(size_bytes, lambda: self._end // SMALL_BYTES)
        self._replace_buffer(size_bytes)
        frame = await self._take(size_bytes)
        # A buffer that stayed for the next frame would outlive its reservation.
        self._replace_buffer(0)
        return frame

    def _replace_buffer(self, size_bytes: int) -> None:
        held = self._buffer[self._start : self._end]
        size_bytes = max(size_bytes, len(held)) + LEAST_BYTES
        is_large = size_bytes >= POOLED_BYTES
        self._buffer = BUFFERS.take(size_bytes) if is_large else memoryview(bytearray(size_bytes))
        self._buffer[: len(held)] = held
        self._start, self._end = 0, len(held)

    async def write(self, frame: Encoded, *, has_more: bool = False) -> None:
        """Send a frame as soon as the network has accepted the earlier ones.

        Args:
            has_more: another frame follows at once, so small ones may share its system call.
        """
        await self._writable.wait()
        self._prompt_bytes = 0
        self._write(self._open(), frame, has_more=has_more)

    def _write(
        self, transport: asyncio.Transport, frame: Encoded, *, has_more: bool = False
    ) -> None:
        head, self._unsent = self._unsent + _LENGTH.pack(len(frame)), b""
        if len(frame) > JOINED_BYTES:
            parts = frame.parts if isinstance(frame, Pieces) else (frame,)
            views = [memoryview(part) for part in (head, *parts)]
            if not isinstance(transport, asyncio.Transport):
                # Unlike asyncio, uvloop sends all with one system call and without a copy.
                transport.writelines(views)
            else:
                for view in views:
                    transport.write(view)
        elif has_more and len(head) + len(frame) <= HELD_BYTES:
            self._unsent = head + bytes(frame)
        else:
            transport.write(head + bytes(frame))

    async def drain(self) -> None:
        """Wait until the network has accepted nearly all frames, or the connection is lost."""
        await self._writable.wait()

    def unsent_bytes(self) -> int:
        """Return how much the peer has yet to receive."""
        return 0 if self._transport is None else unsent_bytes(self._transport)

    def write_soon(self, frame: Encoded) -> bool:
        """Send a frame without waiting, or return False.

        A small one goes with the others of this turn of the event loop.
        """
        unsent = self._unsent
        if not self._may_write or len(unsent) + (size_bytes := len(frame)) > HELD_BYTES:
            return self._may_write and self._write_large(frame)
        if not unsent:
            self._loop.call_soon(self._flush)
        self._unsent = unsent + _LENGTH.pack(size_bytes) + bytes(frame)
        return True

    def _write_large(self, frame: Encoded) -> bool:
        most_bytes = min(self.prompt_max_bytes, PROMPT_BYTES - self._prompt_bytes)
        transport = self._transport
        if not JOINED_BYTES < len(frame) <= most_bytes or not transport or transport.is_closing():
            return False
        self._prompt_bytes += len(frame)
        self._write(transport, frame)
        return True

    def _flush(self) -> None:
        unsent, self._unsent, transport = self._unsent, b"", self._transport
        # The reading task reports a connection that is lost.
        if unsent and transport is not None and not transport.is_closing():
            transport.write(unsent)

    def stop_listening(self) -> None:
        """Discard all further input, because the peer's close is noticed only after its data."""
        self._is_deaf = True
        self._start = self._end = 0
        self._open().resume_reading()

    def abort(self) -> None:
        """Close the connection at once, or as soon as it is established. Idempotent."""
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
        """Release a large buffer. A busy connection regrows it at most once in ``IDLE_S``."""
        self._shrinking = None
        if self._is_between_frames and not self._end:
            self._buffer = memoryview(bytearray(LEAST_BYTES))

    def _make_room(self, size_bytes: int) -> None:
        """Grow the buffer as a frame's bytes arrive, without trusting the length that it declares."""
        held, room = self._buffer[self._start : self._end], len(self._buffer)
        if held and self._start + size_bytes <= room:
            return
        if self._end == room < self._flood_bytes:
            self._buffer = memoryview(bytearray(min(4 * room, self._flood_bytes)))
        elif len(held) == room:
            self._buffer = memoryview(bytearray(min(4 * room, size_bytes + LEAST_BYTES)))
        elif not held and room > KEPT_BYTES:
            self._buffer = memoryview(bytearray(KEPT_BYTES))
        self._buffer[: len(held)] = held
        self._start, self._end = 0, len(held)

    # --- callbacks of the event loop ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        made = cast("asyncio.Transport", transport)
        self._writable.set()
        if self.lost.is_set():
            made.abort()
        else:
            self._transport, self._may_write = made, True
            # A firewall may drop this connection while that of gRPC stays open.
            keep_alive(transport.get_extra_info("socket"), after_s=PROBE_S, dead_ms=DEAD_MS)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        if self._is_deaf:
            return
        self._end += nbytes
        if self._take_at_once is not None and self._offer_frames(self._take_at_once):
            return
        is_full = self._end == len(self._buffer)
        if is_full and self._transport is not None:
            self._transport.pause_reading()
        if is_full or self._end - self._start >= self._wanted:
            self._readable.set()

    def _offer_frames(self, take: Take) -> bool:
        """Offer the frames that are complete, and return whether nothing is left.

        A flood is left to the reading task, which lets other work run in between.
        """
        buffer, start, stop = self._buffer, self._start, self._end
        if stop > start + LEAST_BYTES:
            return False
        while (begin := start + _LENGTH_BYTES) < stop:
            end = begin + _LENGTH.unpack_from(buffer, start)[0]
            if not (begin < end <= stop and take(buffer[begin:end])):
                break
            if (start := end) == stop:
                self._start = self._end = 0
                return True
        self._start = start
        return False

    def pause_writing(self) -> None:
        self._may_write = False
        self._writable.clear()

    def resume_writing(self) -> None:
        self._may_write = self._transport is not None
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._shrinking is not None:
            self._shrinking.cancel()
        # A transport with TLS refers to this object, which would then stay until a garbage collection.
        self._transport, self._may_write = None, False
        for event in (self.lost, self._readable, self._writable):
            event.set()


def _shut_down(sock: socket.socket | None) -> None:
    """Shut a socket down, because closing does not notify the peer while a forked child holds it."""
    if sock is not None:
        with suppress(OSError), socket.socket(fileno=os.dup(sock.fileno())) as same:
            same.shutdown(socket.SHUT_RDWR)
