"""Moves the frames of a busy stream from its gRPC call to a direct connection, keeping their order.

1. A client that supports this sends the header ``wp-direct``. A server with a direct port responds
   with an offer in the same header: ``<gRPC port> <direct port> <ticket> <answer>``.
2. Once the stream is busy, the client connects, sends the ticket as a frame, and receives the
   answer as a frame. If that fails, the stream stays on gRPC.
3. Each side sends ``LEAVING`` over gRPC before its first direct frame. The client does so first.
4. An empty frame switches back to gRPC, which reports how the stream ends.

The call stays open, because it identifies the client. If either connection breaks, the other is
closed too.

gRPC does not reveal the size of a frame before it has all of it in memory. A client therefore sends
``COMING`` with the size before a large frame.
"""

import asyncio
from contextlib import suppress
from math import inf
from typing import Any

import grpc.aio

from woodpecker.streaming.core.memory import SMALL_BYTES
from woodpecker.streaming.ports import FrameMemory
from woodpecker.streaming.transport.direct import Direct, Encoded, Take
from woodpecker.streaming.transport.grpc_settings import GrpcSettings

HEADER = "wp-direct"
LEAVING = b"\xf8\x7f\x01"  # in protobuf this is field 2047, which no frame has
COMING, COMING_BYTES = b"\xf5\x7f", 6  # field 2046, followed by a fixed32
# Workers exchange many small frames, and gRPC costs CPU time for each, whatever its size.
WORK_FRAME_BYTES = 8 << 10
# So does a producer that sends single messages.
PRODUCE_FRAME_BYTES = 1 << 10
# A consumer's frames count as much if they come this quickly, unlike the progress of an idle one.
QUICK_S = 0.1


class GrpcRoute:
    """Reads and writes the encoded frames of one side of ``call``.

    One task may read while another writes. Both can get a ConnectionError.

    Args:
        least_frame_bytes: a smaller frame counts as this much towards ``busy``.
    Attributes:
        busy: set once the stream has carried enough to make a direct connection worthwhile.
        memory: must cover a large frame before it is read. The reader releases it.
    """

    def __init__(
        self, call: Any, settings: GrpcSettings, *, is_client: bool, least_frame_bytes: int = 0
    ) -> None:
        self.busy = asyncio.Event()
        self.memory: FrameMemory | None = None
        self._call = call
        self._settings = settings
        self._passed_bytes, self._passed_s = 0, -inf
        self._least_frame_bytes = least_frame_bytes
        self._direct: Direct | None = None
        self._reads: Direct | None = None
        self._writes: Direct | None = None
        self._is_client = is_client
        # A server switches only after its client, which may have abandoned the direct connection.
        self._may_leave = is_client
        self._is_cut = False

    def attach(self, direct: Direct) -> None:
        """Adopt a direct connection whose ticket and answer have been verified."""
        self._direct = direct
        if not self._is_client:
            direct.prompt_max_bytes = self._settings.max_frame_bytes
        if self._is_cut:
            direct.abort()

    @property
    def writes(self) -> Direct | None:
        """The direct connection, once frames are sent on it."""
        return self._writes

    async def read(self, take: Take | None = None) -> bytes | memoryview | None:
        """Return the next frame, which is valid until the next call, or None at the stream's end.

        See ``Direct.read`` for ``take``.
        """
        while True:
            if self._reads is not None:
                if frame := await self._reads.read(
                    self._settings.max_frame_bytes, take, self.memory
                ):
                    return frame
                if self._is_client:
                    self._reads.abort()  # the server waits for that
                self._reads = None
            data = await self._call.read()
            if self.memory is not None and (size_bytes := _announced_bytes(data)):
                data = await self._read_announced(size_bytes, self.memory)
            if data is grpc.aio.EOF:
                return None
            if data != LEAVING:
                return self._counted(data)
            self._reads, self._may_leave = self._direct, True

    async def _read_announced(self, size_bytes: int, memory: FrameMemory) -> Any:
        await memory.reserve(min(size_bytes, self._settings.max_frame_bytes), lambda: None)
        data = await self._call.read()
        if data is grpc.aio.EOF or len(data) <= SMALL_BYTES:
            memory.release()
        return data

    async def write(self, frame: Encoded, *, has_more: bool = False) -> None:
        """Send a frame. See ``Direct.write`` for ``has_more``. Raises: ValueError: it is too large."""
        if self._writes is None and self._direct is not None and self._may_leave:
            await self._call.write(LEAVING)
            self._writes = self._direct
        if self._writes is None:
            if self._is_client and SMALL_BYTES < len(frame) <= self._settings.max_frame_bytes:
                await self._call.write(COMING + len(frame).to_bytes(4, "little"))
            await self._call.write(self._counted(bytes(frame)))
        elif len(frame) > self._settings.max_frame_bytes:
            raise ValueError(f"{len(frame)} bytes are more than {self._settings.max_frame_bytes}")
        else:
            await self._writes.write(frame, has_more=has_more)

    async def end_writing(self) -> None:
        """Switch the peer back to the gRPC call. A server waits until its client has read all frames."""
        if self._writes is None:
            return
        if self._is_client:
            await self._writes.write(b"")
            return
        with suppress(ConnectionError):  # the client then sees a broken stream
            self._writes.stop_listening()
            await self._writes.write(b"")
            await self._writes.lost.wait()

    def cut(self) -> None:
        """End the direct connection. Idempotent."""
        self._is_cut = True
        if self._direct is not None:
            self._direct.abort()

    def _counted(self, frame: bytes) -> bytes:
        before_s, self._passed_s = self._passed_s, asyncio.get_running_loop().time()
        quick_bytes = PRODUCE_FRAME_BYTES if self._passed_s - before_s < QUICK_S else 0
        self._passed_bytes += max(len(frame), self._least_frame_bytes, quick_bytes)
        if self._passed_bytes >= self._settings.direct_from_bytes:
            self.busy.set()
        return frame


def _announced_bytes(data: Any) -> int:
    """Return the size that a ``COMING`` frame announces, or 0 for anything else."""
    if data is grpc.aio.EOF or len(data) != COMING_BYTES or not data.startswith(COMING):
        return 0
    return int.from_bytes(data[len(COMING) :], "little")
