"""One end of a stream on a Unix socket, with the framing of a direct connection.

The client's first frame names the kind of stream. An empty frame ends a direction. After the
server's follows one more, which is its refusal or is empty too. The client then disconnects.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from woodpecker.base.host.allocator import keep_large_buffers
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.ports import FrameMemory
from woodpecker.streaming.transport import local_frames
from woodpecker.streaming.transport.direct import Direct, Encoded, Take
from woodpecker.streaming.transport.frame_pipes import FramePipes
from woodpecker.streaming.transport.grpc_settings import DEFAULTS
from woodpecker.streaming.transport.services import ended

MAX_FRAME_BYTES = DEFAULTS.max_frame_bytes


class _Route:
    """The ``Route`` of a stream that has nothing but its direct connection."""

    def __init__(self, direct: Direct) -> None:
        self.writes = direct
        self.memory: FrameMemory | None = None

    async def read(self, take: Take | None = None) -> memoryview | None:
        return await self.writes.read(MAX_FRAME_BYTES, take, self.memory) or None

    async def write(self, frame: Encoded, *, has_more: bool = False) -> None:
        await self.writes.write(checked(frame), has_more=has_more)


def checked(frame: Encoded) -> Encoded:
    """Raises: ValueError: the frame is too large."""
    if len(frame) > MAX_FRAME_BYTES:
        raise ValueError(f"it has {len(frame)} bytes; the limit is {MAX_FRAME_BYTES}")
    return frame


class _End:
    """What both ends share. Their owner runs ``read`` and ``write`` as tasks."""

    def __init__(self, direct: Direct, what: str, *, reads_bursts: bool) -> None:
        keep_large_buffers()  # the encoder would take page faults for each large frame
        self.what = what
        self._direct = direct
        self._route = _Route(direct)
        self._pipes = FramePipes(
            what, local_frames.encode, local_frames.decode, reads_bursts=reads_bursts
        )
        self._out, self._into = self._pipes.out, self._pipes.into
        self.offer: Callable[[Any], bool] = self._pipes.offer
        self.receive_or_pass = self._into.take

    async def send(self, frame: object) -> None:
        await self._pipes.send(frame)

    async def receive(self) -> Any:  # noqa: ANN401  a frame of the stream's kind
        return await self._into.take()

    async def close(self) -> None:
        self._out.close()

    def cut(self) -> None:
        self._out.cut()
        self._into.cut()
        self._direct.abort()
        self._pipes.end_draining()


class ClientEnd(_End):
    """The end of the process that has opened the stream."""

    def __init__(self, direct: Direct, what: str) -> None:
        super().__init__(direct, what, reads_bursts=True)

    def fail(self, error: Refused) -> None:
        """End the stream with an error, after the frames that have arrived."""
        self._out.cut()
        self._into.close(error)
        self._direct.abort()

    async def write(self) -> None:
        """Send the user's frames."""
        try:
            await self._pipes.write_all(self._route)
            await self._direct.write(b"")
        except Refused, ConnectionError:
            pass  # the reader learns why
        except (TypeError, ValueError) as error:
            self.fail(local_frames.invalid(f"{self.what}: a frame cannot be sent: {error}"))

    async def read(self) -> None:
        """Pass the server's frames on, until the stream has ended."""
        try:
            await self._pipes.read_all(self._route, await self._route.read())
            last = await self._route.read()
            self._into.close(None if last is None else Refused(local_frames.decode(last)))
        except ConnectionError:
            pass
        except Refused as error:
            self._into.close(error)
        finally:
            self.fail(ended(self.what))


class ServerEnd(_End):
    """The end of the service."""

    def __init__(self, direct: Direct, what: str) -> None:
        super().__init__(direct, what, reads_bursts=False)
        direct.prompt_max_bytes = MAX_FRAME_BYTES

    async def drain(self) -> None:
        await self._pipes.drain()
        await self._direct.drain()

    def unsent_bytes(self) -> int | None:
        return self._direct.unsent_bytes()

    def reserve_from(self, memory: FrameMemory) -> None:
        self._route.memory = memory

    def finish(self, reason: Refused | None) -> None:
        """End the stream after the frames that were already sent, with ``reason`` as its error."""
        self._out.close(reason)
        self._into.refuse()

    async def read(self) -> None:
        """Pass the client's frames on to the service."""
        try:
            await self._pipes.read_all(self._route, await self._route.read())
            self._into.close()
        except Refused as error:
            self._out.close(error)
            self._into.cut()
        except ConnectionError:
            self.cut()
            return
        finally:
            memory, self._route.memory = self._route.memory, None
            if memory is not None:
                memory.release()
        # Nothing more is expected, but the client's leaving shows only behind what it has sent.
        with suppress(ConnectionError):
            self._direct.stop_listening()

    async def write(self) -> None:
        """Send the service's frames, and then how it has ended."""
        last = b""
        with suppress(ConnectionError):
            try:
                await self._pipes.write_all(self._route)
            except Refused as error:
                last = local_frames.encode(error.refusal)
            await self._direct.write(b"", has_more=True)
            await self._direct.write(last)
