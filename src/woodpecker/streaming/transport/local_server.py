"""Serves a ``Standalone``'s service to the other processes of its user, on a Unix socket.

A connection's first frame says what it is for: a kind of stream, ``CALLS`` or ``WATCH``. Callers
have the rights of the host's own clients, because they could open the store themselves.
"""

import asyncio
import socket
from contextlib import suppress
from itertools import count
from typing import Any

from msgspec import Raw

from woodpecker.base.host.machine import open_files_limit
from woodpecker.base.host.rendezvous import may_visit
from woodpecker.base.runtime.forks import withhold_from_children
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.observability.levels import Level, Levels
from woodpecker.observability.names import Gauge
from woodpecker.streaming.auth.authorizer import INSIDE, PRINCIPAL
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import CONNECTION
from woodpecker.streaming.requests import Request
from woodpecker.streaming.transport import local_frames
from woodpecker.streaming.transport.direct import Direct
from woodpecker.streaming.transport.grpc_settings import DEFAULTS
from woodpecker.streaming.transport.local_stream import MAX_FRAME_BYTES, ServerEnd, checked
from woodpecker.streaming.transport.services import Services, StreamKind, failed

CALLS = "Calls"  # numbered requests and replies follow
WATCH = "Watch"  # the host repeats this word, and the connection then lasts as long as it serves
PURPOSE_BYTES = 32
CALLS_AT_ONCE = 10_000  # of all connections, which are not read while so many run
MOST_CONNECTIONS = DEFAULTS.connection_streams  # each stream has one
# A connection takes two descriptors, and the store and the program need some too.
FILES_EACH, FILES_SHARE = 2, 0.75
# The rest is kept for calls and new guests, and to tell further streams why they are refused.
STREAMS_SHARE = 0.875
ACCEPT_PAUSE_MS = 100


def _most_connections() -> int:
    return min(MOST_CONNECTIONS, int(open_files_limit() * FILES_SHARE) // FILES_EACH)


class _Tasks:
    """Counts running tasks, and shows their number in a gauge while there are any."""

    def __init__(self, level: Level) -> None:
        self._level = level
        self._count = 0

    def count(self) -> int:
        return self._count

    def add(self, task: asyncio.Task[None]) -> None:
        self._count += 1
        (self._level.add if self._count == 1 else self._level.report)(self.count)
        task.add_done_callback(self._end)

    def _end(self, _: object) -> None:
        self._count -= 1
        (self._level.report if self._count else self._level.remove)(self.count)


class LocalServer:
    """Serves from ``start`` until ``close``. It owns the listening socket."""

    def __init__(
        self, runtime: Runtime, listener: socket.socket, services: Services, levels: Levels
    ) -> None:
        self._runtime = runtime
        self._listener = listener
        self._services = services
        self._scope = Scope(runtime)
        self._numbers = count(1)
        self._connections = _Tasks(levels.of(Gauge.STREAM_LOCAL_CONNECTIONS))
        self._calls = _Tasks(levels.of(Gauge.STREAM_LOCAL_CALLS))
        self._room = asyncio.Semaphore(CALLS_AT_ONCE)

    def start(self) -> None:
        """Accept connections, including those that are waiting."""
        self._scope.loop(self._accept, "accept local processes")

    async def close(self) -> None:
        """Abort all streams and calls, and wait for their handlers."""
        await self._scope.close()
        self._listener.close()

    async def _accept(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            while self._connections.count() >= _most_connections():
                await self._runtime.sleep_ms(ACCEPT_PAUSE_MS)
            try:
                sock, _ = await loop.sock_accept(self._listener)
            except OSError:  # usually too many open files
                await self._runtime.sleep_ms(ACCEPT_PAUSE_MS)
                continue
            withhold_from_children(sock)
            task = self._scope.background(self._serve(sock), "serve a local process")
            self._connections.add(task)
            # A task that is cancelled before its start runs no cleanup of its own.
            # mypy cannot infer the type of a lambda that has a default.
            task.add_done_callback(lambda _, sock=sock: sock.close())  # type: ignore[misc]

    async def _serve(self, sock: socket.socket) -> None:
        if not may_visit(sock):
            return
        PRINCIPAL.set(INSIDE)
        CONNECTION.set(f"local connection {next(self._numbers)}")
        direct = Direct()
        try:
            async with Scope(self._runtime, on_failure=lambda _: direct.abort()) as scope:
                await attach(direct, sock)
                purpose = str(await direct.read(PURPOSE_BYTES), "ascii", "replace")
                if purpose == CALLS:
                    await self._serve_calls(direct)
                elif purpose == WATCH:
                    await direct.write(WATCH.encode())
                    await direct.lost.wait()
                elif purpose in StreamKind:
                    await self._serve_stream(StreamKind(purpose), direct, scope)
        except OSError:
            pass
        finally:
            direct.abort()

    async def _serve_stream(self, kind: StreamKind, direct: Direct, scope: Scope) -> None:
        end = ServerEnd(direct, kind)
        work = scope.background(self._work(kind, end), f"serve {kind}")
        scope.background(end.read(), f"read {kind}")
        scope.background(end.write(), f"write {kind}")
        try:
            await direct.lost.wait()
        finally:
            end.cut()
        # The handler ends by itself now, and may have something to hand back.
        await work

    async def _work(self, kind: StreamKind, end: ServerEnd) -> None:
        try:
            self._require_room()
            await self._services.stream(kind)(end)
            end.finish(None)
        except Refused as error:
            end.finish(error)
        except Exception as error:  # noqa: BLE001  the client gets an error, and the cause is logged
            end.finish(failed(kind, error))

    def _require_room(self) -> None:
        """Raises: Refused(UNAVAILABLE): no further stream fits."""
        if (held := self._connections.count()) > _most_connections() * STREAMS_SHARE:
            is_for_files = _most_connections() < MOST_CONNECTIONS
            remedy = "raise its limit on open files (ulimit -n)" if is_for_files else "run a server"
            text = f"the service's host has {held} connections: close some clients, or {remedy}"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))

    async def _serve_calls(self, direct: Direct) -> None:
        while True:
            try:
                number, data = local_frames.split_number(await direct.read(MAX_FRAME_BYTES))
            except ValueError:
                return
            data = data.copy()
            await self._room.acquire()
            # As in memory, a request runs to its end even if its caller has left.
            task = self._scope.background(self._answer(direct, number, data), "answer")
            task.add_done_callback(lambda _: self._room.release())
            self._calls.add(task)

    async def _answer(self, direct: Direct, number: int, data: Raw) -> None:
        try:
            request: Request[Any] = local_frames.decode(data)
            await self._services.wait_for_turn(request)
            reply = await self._services.answer(request)
            frame = checked(local_frames.encode_numbered(number, reply))
        except Refused as error:
            frame = local_frames.encode_numbered(number, error.refusal)
        except (TypeError, ValueError) as error:
            frame = local_frames.encode_numbered(number, failed("a reply", error).refusal)
        with suppress(ConnectionError):
            await direct.write(frame)


async def attach(direct: Direct, sock: socket.socket) -> None:
    """Let the event loop drive a connected socket. The caller still closes ``sock``.

    The loop gets a duplicate, because uvloop and asyncio differ in who closes a given socket.
    """
    own = sock.dup()
    withhold_from_children(own)
    await asyncio.get_running_loop().create_unix_connection(lambda: direct, sock=own)
