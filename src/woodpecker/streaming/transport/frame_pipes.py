"""Carries frames between the user of a stream and its route, on either side.

gRPC ends the whole call if one of its reads or writes is cancelled. Two tasks therefore read and
write, and the user exchanges frames with them through pipes. On a direct connection, small frames
bypass these tasks, and those of the user, while they are idle. Waking a task costs more than such a
frame.
"""

import asyncio
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Protocol

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.streaming.core.memory import SMALL_BYTES as UNRESERVED_BYTES
from woodpecker.streaming.ports import FrameMemory
from woodpecker.streaming.transport.direct import Direct, Encoded, Take
from woodpecker.streaming.transport.pipe import Pipe
from woodpecker.streaming.transport.services import ended

CAPACITY = 2  # frames that wait beside gRPC's own buffers
SMALL_BYTES = 16 << 10  # a frame up to this size is decoded at once
# A full pipe passes one frame in each iteration of the event loop, which in a busy process is too few
# for a consumer of small batches. So on a direct connection, this much of small frames may wait too.
BURST_BYTES = 256 << 10
DECODED_BYTES = 512  # the approximate memory of a decoded frame beyond its data


class Route(Protocol):
    """Carries the encoded frames of one end of a stream. ``GrpcRoute`` describes the methods."""

    memory: FrameMemory | None

    @property
    def writes(self) -> Direct | None: ...

    async def read(self, take: Take | None = None) -> bytes | memoryview | None: ...

    async def write(self, frame: Encoded, *, has_more: bool = False) -> None: ...


class FramePipes:
    """The two pipes of one end of a stream.

    Args:
        encode: returns the bytes, or the steps that lead to them.
        decode: returns the frame, or None for one that may be ignored.
        decoding: does the same in steps.
        budgets: for encoding and for decoding. The streams of a server share the first, because
            one batch may go to them all.
        reads_bursts: whether incoming frames may wait up to ``BURST_BYTES`` too, on any route. A
            stream that serves or forwards a client takes few at a time instead.
    """

    def __init__(
        self,
        what: str,
        encode: Callable[[Any], Encoded | Generator[int, None, bytes]],
        decode: Callable[[Any], Any],
        decoding: Callable[[Any], Generator[int, None, Any]] | None = None,
        budgets: tuple[WorkBudget, WorkBudget] | None = None,
        *,
        reads_bursts: bool = False,
    ) -> None:
        self.out: Pipe[Any] = Pipe(CAPACITY, lambda: ended(what))
        self.into: Pipe[Any] = Pipe(CAPACITY, lambda: ended(what))
        self._encode = encode
        self._decode = decode
        self._decoding = decoding
        self._encoding_work, self._decoding_work = budgets or (WorkBudget(), WorkBudget())
        self._is_writing = self._has_ended = self._is_bursting = False
        self._burst_bytes = 0
        self._read_burst_bytes = BURST_BYTES if reads_bursts else 0
        self._written = asyncio.Event()

    def offer(self, frame: Any) -> bool:
        """See ``PromptStream.offer``."""
        return (handle := self.out.handle) is not None and handle(frame)

    async def send(self, frame: Any) -> None:
        """See ``Stream.send``."""
        if not (self.offer(frame) or (self._is_bursting and self._squeeze(frame))):
            await self.out.put(frame)
            self._burst_bytes = 0

    def _squeeze(self, frame: Any) -> bool:
        if not isinstance(data := self._encoded(frame), Encoded):
            return False
        self._burst_bytes += len(data)
        return self._burst_bytes <= BURST_BYTES and self.out.squeeze(data)

    async def drain(self) -> None:
        """Wait until the route has taken all frames, or ``end_draining`` is called."""
        while (self._is_writing or self.out.has_frames) and not self._has_ended:
            self._written.clear()
            await self._written.wait()

    def end_draining(self) -> None:
        """Let ``drain`` return from now on, because the stream is cut."""
        self._has_ended = True
        self._written.set()

    async def write_all(self, route: Route) -> None:
        """Write frames until ``out`` is closed. Raises: the errors of the pipe and the route."""
        while True:
            direct = route.writes
            handle = None if direct is None else partial(self._write_soon, direct)
            if (frame := await self.out.take(handle)) is None:
                return
            frame = frame if isinstance(frame, Encoded) else self._encode(frame)
            self._is_writing = True
            data = frame if isinstance(frame, Encoded) else await self._encoding_work.run(frame)
            self._is_bursting = direct is not None and len(data) <= UNRESERVED_BYTES
            await route.write(data, has_more=self.out.has_frames)
            # An idle stream must not keep its last frame, which may be large.
            del frame, data
            self._is_writing = False
            self._written.set()

    def _write_soon(self, direct: Direct, frame: Any) -> bool:
        data = self._encoded(frame)
        return isinstance(data, Encoded) and (direct.write_soon(data) or self.out.offer(data))

    def _encoded(self, frame: Any) -> Encoded | Generator[int, None, bytes] | None:
        try:
            return self._encode(frame)
        except TypeError, ValueError:
            # The writing task meets the same error, and reports it.
            return None

    async def read_all(self, route: Route, data: bytes | memoryview | None) -> None:
        """Pass on the first frame and all that follow. Raises: the errors of all their steps."""
        room_bytes = self._read_burst_bytes
        while data is not None:
            room_bytes -= len(data) + DECODED_BYTES
            if memory := (route.memory if len(data) > UNRESERVED_BYTES else None):
                await memory.reserve(len(data), None)
            if self._decoding is None or len(data) <= SMALL_BYTES:
                frame = self._decode(data)
            else:
                frame = await self._decoding_work.run(self._decoding(data))
            data = None
            if frame is not None:
                if room_bytes < 0 or not self.into.squeeze(frame):
                    await self.into.put(frame)
                    room_bytes = self._read_burst_bytes
                frame = None
                if memory:
                    await self.into.wait_until_handled()
            if memory:
                memory.release()
            data = await route.read(self._take)

    def _take(self, data: memoryview) -> bool:
        handle = self.into.handle
        if handle is None and not self.into.has_room:
            return False
        try:
            frame = self._decode(data)
        except Exception:  # noqa: BLE001  the reading task meets the same error, and reports it
            return False
        return frame is None or (handle is not None and handle(frame)) or self.into.offer(frame)
