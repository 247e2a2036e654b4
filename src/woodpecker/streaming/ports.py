"""Ports of the service: streams, endpoints, and what answers at them. Adapters: ``transport``.

A server serves objects that implement some of ``AssignmentServer``, ``HandlerServer``, ``ManagerServer``;
one process may serve all at one address.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import Protocol, runtime_checkable

from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.requests import Request

LOCAL_SCHEME = "unix:"  # the path of a ``Standalone``'s socket follows it in an address

CONNECTION: ContextVar[str] = ContextVar("connection", default="")
"""Names the connection on which the current request arrived, or is ""."""


class Stream[Out, In](Protocol):
    """One of two ends of a stream of frames, in order, nothing lost but by its end."""

    async def send(self, frame: Out) -> None:
        """Hand over one frame; waits while the other side does not take any.

        Raises: Refused(UNKNOWN): the stream has ended; nothing is known of frames without answer.
        """

    async def receive(self) -> In | None:
        """The next frame, or None: the other side has closed in good order after its last frame.

        Raises: Refused(UNKNOWN): it was cut. Refused of another class: the server refused the stream.
        """

    async def close(self) -> None:
        """End this side: after what was sent, the other one receives None. Idempotent."""

    def cut(self) -> None:
        """End both sides at once. Idempotent."""


@runtime_checkable
class PromptStream[Out, In](Protocol):
    """What a ``Stream`` can offer to spare its user the switch to a task for each small frame."""

    def offer(self, frame: Out) -> bool:
        """Send a frame if that needs no wait, and return whether it was sent. It never raises."""

    async def receive_or_pass(self, handle: Callable[[In], bool]) -> In | None:
        """Do the same as ``receive``, but offer frames to ``handle`` while it waits.

        That function returns whether it has dealt with a frame, and must not raise.
        """


@runtime_checkable
class BufferedStream(Protocol):
    """A ``Stream`` that still holds a frame in memory after ``send`` has returned."""

    async def drain(self) -> None:
        """Wait until the network has taken all frames, or the stream has ended."""

    def unsent_bytes(self) -> int | None:
        """Return how much of the present frame the peer has yet to receive, if that is known."""


class FrameMemory(Protocol):
    """The memory for one large frame at a time."""

    async def reserve(self, size_bytes: int, progress: Callable[[], int | None] | None) -> None:
        """Wait until this size is covered. Call ``release`` later, even if this is cancelled.

        Args:
            progress: returns how much of the frame has arrived, if that is known. Once the frame is
                complete, call again without this function.
        """

    def release(self) -> None:
        """Return the memory. Idempotent."""


@runtime_checkable
class ReservingStream(Protocol):
    """A ``Stream`` that allocates memory for the frames that it receives."""

    def reserve_from(self, memory: FrameMemory) -> None:
        """Reserve for each large frame, until the receiver asks for the frame after it."""


@runtime_checkable
class PublicStream(Protocol):
    """A served ``Stream`` that a client in another language may have opened."""

    is_foreign: bool  # True if the client is not Woodpecker's own


class Endpoint(Protocol):
    """One address, from a client's side. Opening a stream does not wait for the other side."""

    address: str

    def produce(self) -> Stream[frames.ProduceUp, frames.ProduceDown]:
        """HandlerService.Produce."""

    def consume(self) -> Stream[frames.ConsumeUp, frames.ConsumeDown]:
        """HandlerService.Consume."""

    def work(self) -> Stream[work_frames.WorkUp, work_frames.WorkDown]:
        """HandlerService.Work."""

    def discover(self) -> Stream[frames.DiscoverUp, frames.DiscoverDown]:
        """AssignmentService.Discover."""

    def status(self) -> Stream[frames.WatchStatus, frames.NodeStatus]:
        """ManagerService.Status."""

    async def call[Reply](self, request: Request[Reply], *, timeout_ms: int = 10_000) -> Reply:
        """One unary request.

        Raises: Refused: by the server; UNAVAILABLE when it surely did not arrive; UNKNOWN when that is not known
        (also after ``timeout_ms``).
        """


class Dialer(Protocol):
    """Finds endpoints; connections are shared and made when used."""

    def endpoint(self, address: str) -> Endpoint:
        """The endpoint at ``address`` (host:port, or a name in process)."""

    async def close(self) -> None:
        """Cut everything."""


@runtime_checkable
class DependentDialer(Protocol):
    """A ``Dialer`` that knows which process it depends on."""

    @property
    def obstacle(self) -> str:
        """What an error should add if the service has not answered in time, or ""."""


class HandlerServer(Protocol):
    """What a node answers to clients. Raising Refused ends a stream or call with it."""

    async def produce(self, stream: Stream[frames.ProduceDown, frames.ProduceUp]) -> None:
        """Serve one Produce stream until it ends."""

    async def consume(self, stream: Stream[frames.ConsumeDown, frames.ConsumeUp]) -> None:
        """Serve one Consume stream until it ends."""

    async def serve_workers(self, stream: Stream[work_frames.WorkDown, work_frames.WorkUp]) -> None:
        """Serve one Work stream until it ends."""

    async def handle[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a request of ``Service.HANDLER``."""


@runtime_checkable
class PartServer(Protocol):
    """A ``HandlerServer`` that limits the memory of the parts of snapshots."""

    def part_memory(self) -> AbstractAsyncContextManager[None]:
        """Wait in turn for the memory of a ``PutPart`` or ``GetPart``, and hold it during the block."""


class ManagerServer(Protocol):
    """What a node answers to coordinators."""

    async def status(self, stream: Stream[frames.NodeStatus, frames.WatchStatus]) -> None:
        """Serve one Status stream until it ends."""

    async def manage[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a request of ``Service.MANAGER``."""


class AssignmentServer(Protocol):
    """What a coordinator answers; nodes relay it for clients that know only them."""

    async def discover(self, stream: Stream[frames.DiscoverDown, frames.DiscoverUp]) -> None:
        """Serve one Discover stream until it ends."""

    async def assign[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a request of ``Service.COORDINATOR``."""
