"""A ``Dialer`` that reaches the service of a ``Standalone`` through its Unix socket."""

import asyncio
import socket
from itertools import count
from pathlib import Path
from typing import Any

from woodpecker.base.host import rendezvous
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core.refusals import NOBODY, ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import LOCAL_SCHEME, Stream
from woodpecker.streaming.requests import Request
from woodpecker.streaming.transport import local_frames
from woodpecker.streaming.transport.direct import FLOOD_BYTES, Direct
from woodpecker.streaming.transport.local_server import CALLS, attach
from woodpecker.streaming.transport.local_stream import MAX_FRAME_BYTES, ClientEnd, checked
from woodpecker.streaming.transport.services import StreamKind, ended


class LocalDialer:
    """Opens a connection for each stream, and one for all calls to an address.

    Args:
        only: the address that stands for all others, because one process is the whole service.
    """

    def __init__(self, runtime: Runtime, only: str = "") -> None:
        self._only = only
        self.runtime = runtime
        self.scope = Scope(runtime)
        self._endpoints: dict[str, LocalEndpoint] = {}

    def endpoint(self, address: str) -> LocalEndpoint:
        address = self._only or address
        if address not in self._endpoints:
            self._endpoints[address] = LocalEndpoint(self, address)
        return self._endpoints[address]

    async def close(self) -> None:
        await self.scope.close()


class LocalEndpoint:
    """The ``Endpoint`` at ``unix:PATH``."""

    def __init__(self, dialer: LocalDialer, address: str) -> None:
        self.address = address
        self._dialer = dialer
        self._calls: _Calls | None = None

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
        if self._calls is None or self._calls.direct.lost.is_set():
            sock, calls = self._connect(what), _Calls()
            task = self._dialer.scope.background(calls.run(sock), f"carry calls to {self.address}")
            task.add_done_callback(lambda _: calls.end())
            task.add_done_callback(lambda _: sock.close())
            self._calls = calls
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                reply: Reply = await self._calls.ask(request, what)
        except TimeoutError:
            text = (
                f"{what}: no answer within {timeout_ms} ms; it is not known whether it took effect"
            )
            raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None
        return reply

    def _open(self, kind: StreamKind) -> ClientEnd:
        what, direct = f"{kind} to {self.address}", Direct(FLOOD_BYTES)
        end = ClientEnd(direct, what)
        try:
            sock = self._connect(what)
        except Refused as error:
            is_denied = error.refusal.kind is ErrorCode.DENIED
            end.fail(error if is_denied else ended(what))
            return end
        task = self._dialer.scope.background(self._carry(kind, sock, direct, end), f"carry {what}")
        task.add_done_callback(lambda _: end.fail(ended(what)))
        task.add_done_callback(lambda _: sock.close())
        return end

    async def _carry(
        self, kind: StreamKind, sock: socket.socket, direct: Direct, end: ClientEnd
    ) -> None:
        if await begin(direct, sock, kind):
            async with Scope(self._dialer.runtime, on_failure=lambda _: end.cut()) as scope:
                scope.background(end.write(), f"write {end.what}")
                await end.read()

    def _connect(self, what: str) -> socket.socket:
        """Raises: Refused: UNAVAILABLE, or DENIED if the socket is another user's."""
        kind, reason = ErrorCode.UNAVAILABLE, NOBODY
        if self._dialer.scope.is_closed:
            cause = "this client is closed"
        elif not rendezvous.is_supported():
            cause = "this system has no Unix sockets"
        else:
            try:
                return rendezvous.connect(Path(self.address.removeprefix(LOCAL_SCHEME)))
            except PermissionError as error:
                kind, reason = ErrorCode.DENIED, ""
                cause = f"{error.filename}: {error.strerror}: run this as the application's user"
            except BlockingIOError:
                cause = "the process that runs the Standalone service accepts no connections"
            except OSError, ValueError:
                cause = (
                    "no Standalone service runs there now. Other machines cannot reach one, so "
                    "they need `woodpecker up`"
                )
        raise Refused(Refusal(kind=kind, message=f"{what}: {cause}", reason=reason))


async def begin(direct: Direct, sock: socket.socket, purpose: str) -> bool:
    """Say what a new connection is for, or return False if it is lost already."""
    try:
        await attach(direct, sock)
        await direct.write(purpose.encode())
    except OSError:
        return False
    return True


class _Calls:
    """The connection that carries the unary requests to one address."""

    def __init__(self) -> None:
        self.direct = Direct(FLOOD_BYTES)
        self._numbers = count()
        self._has_begun = asyncio.Event()
        self._waiting: dict[int, asyncio.Future[Any]] = {}

    async def ask(self, request: Request[Any], what: str) -> Any:  # noqa: ANN401  its reply
        """Raises: Refused."""
        number = next(self._numbers)
        try:
            frame = checked(local_frames.encode_numbered(number, request))
        except (TypeError, ValueError) as error:
            raise local_frames.invalid(f"{what} cannot be sent: {error}") from None
        await self._has_begun.wait()
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            await self.direct.write(frame)
            reply = await answer
        except ConnectionError:
            text = f"{what}: the connection is lost; nothing was done"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text)) from None
        finally:
            del self._waiting[number]
        if reply is None:
            raise ended(what)
        if isinstance(reply, Refusal):
            raise Refused(reply)
        return reply

    async def run(self, sock: socket.socket) -> None:
        """Hand out the replies until the connection is lost."""
        if not await begin(self.direct, sock, CALLS):
            return
        self._has_begun.set()
        while True:
            try:
                number, data = local_frames.split_number(await self.direct.read(MAX_FRAME_BYTES))
            except ConnectionError, ValueError:
                return
            if (answer := self._waiting.get(number)) is not None and not answer.done():
                try:
                    answer.set_result(local_frames.decode(data))
                except Refused as error:
                    answer.set_result(error.refusal)

    def end(self) -> None:
        """Let all callers know that the connection is lost."""
        self.direct.abort()
        self._has_begun.set()
        for answer in self._waiting.values():
            if not answer.done():
                answer.set_result(None)
