"""Carries frames between the user of a gRPC stream and its route, on either side.

gRPC ends the whole call if one of its reads or writes is cancelled. Two tasks therefore read and
write, and the user exchanges frames with them through pipes. On a direct connection, small frames
bypass these tasks while they are idle, because waking a task costs more than such a frame.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from google.protobuf.message import DecodeError

from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.transport.grpc_route import GrpcRoute
from woodpecker.streaming.transport.pipe import Pipe
from woodpecker.streaming.transport.services import ended

CAPACITY = 2  # frames that wait beside gRPC's own buffers


class FramePipes:
    """The two pipes of one end of a stream.

    Args:
        decode: returns the frame, or None for one that may be ignored.
    """

    def __init__(
        self, what: str, encode: Callable[[Any], bytes], decode: Callable[[Any], Any]
    ) -> None:
        self.out: Pipe[Any] = Pipe(CAPACITY, lambda: ended(what))
        self.into: Pipe[Any] = Pipe(CAPACITY, lambda: ended(what))
        self._encode = encode
        self._decode = decode
        self._route: GrpcRoute | None = None

    async def send(self, frame: Any) -> None:
        """See ``Stream.send``."""
        direct = None if self._route is None else self._route.writes
        if direct is not None and self.out.is_awaited:
            # The writing task meets the same error, and reports it.
            with suppress(TypeError, ValueError):
                frame = self._encode(frame)
                if direct.write_soon(frame):
                    return
        await self.out.put(frame)

    async def write_all(self, route: GrpcRoute) -> None:
        """Write frames until ``out`` is closed. Raises: the errors of the pipe and the route."""
        self._route = route
        while (frame := await self.out.take()) is not None:
            data = frame if type(frame) is bytes else self._encode(frame)
            await route.write(data, has_more=self.out.has_frames)

    async def read_all(self, route: GrpcRoute, data: bytes | memoryview | None) -> None:
        """Pass on the first frame and all that follow. Raises: the errors of all their steps."""
        while data is not None:
            if (frame := self._decode(data)) is not None:
                await self.into.put(frame)
            data = await route.read(self._take)

    def _take(self, data: memoryview) -> bool:
        try:
            return self.into.has_room and (
                (frame := self._decode(data)) is None or self.into.offer(frame)
            )
        except (Refused, DecodeError):
            # The reading task meets the same error, and reports it.
            return False
