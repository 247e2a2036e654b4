"""Dialers and streams within one process, for ``Standalone``, the tests and the simulator.

Frames are passed on unencoded and in order, and at most ``CAPACITY`` of them wait in each
direction. A server's work runs in the context in which the server was created, so a simulated
process that is stopped or killed neither receives nor responds.
"""

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.auth.authorizer import INSIDE, ON_BEHALF, PRINCIPAL, Principal
from woodpecker.streaming.core.refusals import NOBODY, ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.requests import Request
from woodpecker.streaming.transport.pipe import Pipe
from woodpecker.streaming.transport.services import Services, StreamKind, ended, failed

CAPACITY = 16
DEAD_AFTER_MS = 10_000

Way = tuple[str, str]  # from whom to whom


class MemoryNetwork:
    """A network in which everyone can reach everyone. All its randomness comes from ``runtime``.

    Attributes:
        delay_ms: the shortest and longest delay of a frame, request or reply. The frames of one
            stream keep their order.
        dead_after_ms: a stream that is blocked in one direction for this long is aborted on both
            sides.
        on_frame: unless it is None, it is told of every frame, request and reply that is sent.
    """

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.delay_ms = (0.0, 0.0)
        self.dead_after_ms = DEAD_AFTER_MS
        self.on_frame: Callable[[Way, object], None] | None = None
        self._held: set[Way] = set()
        self._blocked: set[Way] = set()
        self._servers: dict[str, MemoryServer] = {}
        self._lines: list[_Line] = []

    def serve(
        self, address: str, services: Services, *, runtime: Runtime | None = None
    ) -> MemoryServer:
        """Serve at ``address``, with tasks of ``runtime``. Raises: Refused(EXISTS): it is in use."""
        if address in self._servers:
            raise Refused(Refusal(kind=ErrorCode.EXISTS, message=f"{address} is in use"))
        server = MemoryServer(self, address, services, runtime or self.runtime)
        self._servers[address] = server
        return server

    def dialer(self, source: str = "client", caller: Principal = INSIDE) -> MemoryDialer:
        """Return a dialer that is authenticated as ``caller``. Several may share one ``source``."""
        return MemoryDialer(self, source, caller)

    # --- faults ---

    def hold(self, source: str, target: str) -> None:
        """Block all traffic from ``source`` to ``target``, without notifying either side."""
        self._held.add((source, target))
        doomed = [line for line in self._lines if (source, target) in line.ways]

        def give_up() -> None:
            if (source, target) in self._held:
                for line in doomed:
                    line.cut()

        asyncio.get_running_loop().call_later(self.dead_after_ms / 1000, give_up)

    def block(self, source: str, target: str) -> None:
        """Drop what ``source`` opens to ``target``, as a firewall does. The reverse still works."""
        self._blocked.add((source, target))
        for line in self._lines:
            self._expire_if_blocked(line)

    def _expire_if_blocked(self, line: _Line) -> None:
        def give_up() -> None:
            if line.ways[0] in self._blocked:
                line.cut()

        if line.ways[0] in self._blocked:
            asyncio.get_running_loop().call_later(self.dead_after_ms / 1000, give_up)

    def release(self, source: str, target: str) -> None:
        """Unblock the traffic, and deliver what was held back."""
        self._held.discard((source, target))
        self._blocked.discard((source, target))
        for line in list(self._lines):
            line.wake()

    def snap(self, source: str, target: str) -> None:
        """Abort all streams and calls between the two, losing whatever is in flight."""
        for line in list(self._lines):
            if line.ways[0] in ((source, target), (target, source)):
                line.cut()

    def crash(self, name: str) -> None:
        """Remove the server ``name``, and abort all streams and calls from and to it."""
        self._servers.pop(name, None)
        for line in list(self._lines):
            if name in line.ways[0]:
                line.cut()

    # --- for the classes below ---

    def is_held(self, way: Way, opened: Way) -> bool:
        """Return whether traffic in this direction is blocked, on a line opened that way."""
        return way in self._held or opened in self._blocked

    def draw_delay_s(self) -> float:
        """Return a random delay for the next frame."""
        least, most = self.delay_ms
        if most <= least:
            return least / 1000
        return (least + (most - least) * self.runtime.random()) / 1000

    def server_at(self, address: str) -> MemoryServer | None:
        """Return the server at an address, or None."""
        return self._servers.get(address)

    def forget_server(self, server: MemoryServer) -> None:
        """Remove a server that has closed, unless another has already taken its address."""
        if self._servers.get(server.address) is server:
            del self._servers[server.address]

    def add(self, line: _Line) -> None:
        """Register a stream or call that has begun."""
        self._lines.append(line)
        self._expire_if_blocked(line)

    def remove(self, line: _Line) -> None:
        """Forget a stream or call that has ended."""
        if line in self._lines:
            self._lines.remove(line)

    def lines_of(self, dialer: object) -> list[_Line]:
        """Return the open streams and calls of a dialer."""
        return [line for line in self._lines if line.maker is dialer]


class MemoryServer:
    """Serves until it is closed."""

    def __init__(
        self, network: MemoryNetwork, address: str, services: Services, runtime: Runtime
    ) -> None:
        self.address = address
        self.services = services
        self._network = network
        self._runtime = runtime
        self._context = contextvars.copy_context()
        self._scope = Scope(runtime)
        self._lines: dict[int, _Line] = {}
        self._made = 0

    def start(self, line: _Line, work: Coroutine[Any, Any, None], name: str) -> None:
        """Run ``work`` in this server's context. ``line`` is aborted when the server closes."""
        self._made += 1
        number = self._made

        def forget(_: object) -> None:
            del self._lines[number]

        self._lines[number] = line
        context = self._context.copy()
        context.run(PRINCIPAL.set, line.maker.caller.acting_for(ON_BEHALF.get()))
        task = context.run(self._scope.background, work, name)
        task.add_done_callback(forget)

    async def close(self) -> None:
        """Abort all streams and calls, and wait for their handlers."""
        self._network.forget_server(self)
        for line in list(self._lines.values()):
            line.cut()
        await self._scope.clear()


class MemoryDialer:
    """``Dialer`` of one member of the network."""

    def __init__(self, network: MemoryNetwork, source: str, caller: Principal) -> None:
        self.caller = caller
        self._network = network
        self._source = source
        self.is_closed = False

    def endpoint(self, address: str) -> MemoryEndpoint:
        return MemoryEndpoint(self._network, self, self._source, address)

    async def close(self) -> None:
        self.is_closed = True
        for line in self._network.lines_of(self):
            line.cut()


class MemoryEndpoint:
    """``Endpoint`` in this process."""

    def __init__(
        self, network: MemoryNetwork, dialer: MemoryDialer, source: str, address: str
    ) -> None:
        self.address = address
        self._network = network
        self._dialer = dialer
        self._source = source

    def produce(self) -> Stream[frames.ProduceUp, frames.ProduceDown]:
        return self._open(StreamKind.PRODUCE)

    def consume(self) -> Stream[frames.ConsumeUp, frames.ConsumeDown]:
        return self._open(StreamKind.CONSUME)

    def work(self) -> Stream[work_frames.WorkUp, work_frames.WorkDown]:
        return self._open(StreamKind.WORK)

    def discover(self) -> Stream[frames.DiscoverUp, frames.DiscoverDown]:
        return self._open(StreamKind.DISCOVER)

    def status(self) -> Stream[frames.WatchStatus, frames.NodeStatus]:
        return self._open(StreamKind.STATUS)

    async def call[Reply](self, request: Request[Reply], *, timeout_ms: int = 10_000) -> Reply:
        what = f"{type(request).__name__} to {self.address}"
        server = None if self._dialer.is_closed else self._network.server_at(self.address)
        if server is None:
            text = f"{what}: no server answers at that address; nothing was done"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text, reason=NOBODY))
        line = self._line(what)
        here, there = line.ends()
        server.start(line, _answer(server.services, there), f"answer {what}")
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await here.send(request)
                return await here.receive()  # type: ignore[return-value]  # of the request's type
        except TimeoutError:
            text = (
                f"{what}: no answer within {timeout_ms} ms; it is not known whether it took effect"
            )
            raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None
        finally:
            self._network.remove(line)

    def _open(self, kind: StreamKind) -> MemoryStream[Any, Any]:
        line = self._line(f"{kind} to {self.address}")
        here, there = line.ends()
        server = None if self._dialer.is_closed else self._network.server_at(self.address)
        if server is None:
            line.cut()
        else:
            server.start(line, _serve(server.services, kind, there), f"serve {kind}")
        return here

    def _line(self, what: str) -> _Line:
        return _Line(self._network, (self._source, self.address), what, self._dialer)


async def _serve(services: Services, kind: StreamKind, stream: MemoryStream[Any, Any]) -> None:
    refused: Refused | None = None
    try:
        await services.stream(kind)(stream)
    except Refused as error:
        refused = error
    except Exception as error:  # noqa: BLE001  the client gets an error, and the cause is logged
        refused = failed(kind, error)
    except asyncio.CancelledError:
        stream.cut()
        raise
    stream.end(refused)


async def _answer(services: Services, stream: MemoryStream[Any, Any]) -> None:
    try:
        request = await stream.receive()
        if request is not None:
            await services.wait_for_turn(request)
            await stream.send(await services.answer(request))
    except Refused as error:
        stream.end(error)


class MemoryStream[Out, In]:
    """One end of a stream."""

    def __init__(self, line: _Line, out: _Way[Out], into: _Way[In]) -> None:
        self._line = line
        self._out = out
        self._into = into

    async def send(self, frame: Out) -> None:
        await self._out.put(frame)

    async def receive(self) -> In | None:
        return await self._into.take()

    async def close(self) -> None:
        self._out.close()
        self._line.settle()

    def cut(self) -> None:
        self._line.cut()

    def end(self, refused: Refused | None) -> None:
        """End the stream after the frames that were already sent, with ``refused`` as its error."""
        self._out.close(refused)
        self._into.refuse()
        self._line.settle()


class _Line:
    """The connection between the two ends of a stream or call."""

    def __init__(self, network: MemoryNetwork, way: Way, what: str, maker: MemoryDialer) -> None:
        self.ways = (way, way[::-1])
        self.maker = maker
        self._network = network
        self._there: _Way[Any] = _Way(network, way, way, lambda: ended(what))
        self._back: _Way[Any] = _Way(network, way[::-1], way, lambda: ended(what))
        network.add(self)

    def ends(self) -> tuple[MemoryStream[Any, Any], MemoryStream[Any, Any]]:
        """Return the client's end and the server's end."""
        return (
            MemoryStream(self, self._there, self._back),
            MemoryStream(self, self._back, self._there),
        )

    def cut(self) -> None:
        """Abort both directions, losing whatever is in flight."""
        self._network.remove(self)
        self._there.cut()
        self._back.cut()

    def settle(self) -> None:
        """Remove the connection from the network once both sides have closed."""
        if self._there.is_closed and self._back.is_closed:
            self._network.remove(self)

    def wake(self) -> None:
        """Make both directions check whether they are still blocked."""
        self._there.wake()
        self._back.wake()


class _Way[Frame](Pipe[Frame]):
    """A pipe that delays its frames as the network dictates."""

    def __init__(
        self, network: MemoryNetwork, way: Way, opened: Way, ended: Callable[[], Refused]
    ) -> None:
        super().__init__(CAPACITY, ended)
        self._network = network
        self._way = way
        self._opened = opened
        self._dues: deque[float] = deque()  # the time from which each frame may be taken
        self._last_due = 0.0

    def close(self, reason: Refused | None = None) -> None:
        if not self.is_closed:
            self._draw()
        super().close(reason)

    def refuse(self) -> None:
        self._dues.clear()
        super().refuse()

    def _append(self, frame: Frame) -> None:
        if self._network.on_frame is not None:
            self._network.on_frame(self._way, frame)
        self._draw()
        self._dues.append(self._last_due)
        super()._append(frame)

    def _pop(self) -> Frame:
        self._dues.popleft()
        return super()._pop()

    def _wait_s(self) -> float | None:
        if self._network.is_held(self._way, self._opened):
            return None
        if self._dues:
            return self._dues[0] - self._loop.time()
        return self._last_due - self._loop.time() if self.is_closed else None

    def _draw(self) -> None:
        self._last_due = max(self._last_due, self._loop.time() + self._network.draw_delay_s())
