"""Makes a gRPC server that accepts many calls in one iteration of the event loop.

grpc.aio asks its core for one call at a time, which takes up to four iterations, and it handles only
one event per iteration on average (see ``base/runtime/grpc_wakeups.py``). On a busy server, calls then
expire in the backlog, and their retries keep it full. gRPC has no option for either, so this module
uses its private methods. Any version may change those, so ``grpc_trial.py`` imports and tries it
before a server relies on it.

The scheduler's short iterations do not replace this, because calls wait in gRPC before they reach
it, and the members' own calls wait among them. With iterations of 5 ms and 400 concurrent callers,
plain grpcio 1.85 answered 35 calls a second, and another member's call timed out after 9 s. With this
module it answered 640, and that call usually took 80 ms.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from importlib import import_module
from typing import Any

import grpc
import grpc.aio

from woodpecker.base.runtime.grpc_wakeups import drain_grpc_wakeups
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming.transport.grpc_settings import Options

AT_ONCE = 32

_cygrpc: Any = import_module("grpc._cython.cygrpc")
# A later import might find the program's copy of gRPC instead of ours (``base/runtime/forks.py``).
_server: Any = import_module("grpc.aio._server")


def make_server(options: Options, runtime: Runtime) -> grpc.aio.Server:
    """Do the same as ``grpc.aio.server``. The server must get only generic handlers."""
    loop = _cygrpc.get_working_loop()
    core = _Core(loop, None, (), (), options, None)
    core.runtime = runtime
    server: grpc.aio.Server = object.__new__(_server.Server)
    vars(server).update(_loop=loop, _server=core)
    core.drains_wakeups = drain_grpc_wakeups()
    return server


def is_in_effect(server: grpc.aio.Server) -> bool:
    """Return whether gRPC has used this module's methods, in a server that has answered a call."""
    core: _Core = vars(server)["_server"]
    return core.has_requested and core.drains_wakeups


def abort(server: grpc.aio.Server) -> None:
    """End the main loop of a server that does not stop, which would keep its process alive."""
    if (calls := getattr(vars(server)["_server"], "_calls", None)) is not None:
        calls.abort()


class _Prompt(asyncio.Future[Any]):
    """A future for which ``asyncio.wait`` does not pause once it is done."""

    def add_done_callback(self, fn: Callable[[Any], object], /, *, context: Any = None) -> None:
        if self.done():
            fn(self)
        else:
            super().add_done_callback(fn, context=context)


class _Calls:
    """Keeps ``AT_ONCE`` requests for a call open, and hands the calls out in order of arrival."""

    def __init__(self, request: Callable[[], Coroutine[Any, Any, Any]], runtime: Runtime) -> None:
        self._request, self._runtime = request, runtime
        self._scope = Scope(runtime)
        self._arrived: deque[Any] = deque()
        self._unclaimed = 0
        self._wanted: _Prompt | None = None
        self._is_closed = False

    def next(self) -> _Prompt:
        while self._unclaimed < AT_ONCE:
            self._unclaimed += 1
            self._scope.background(self._accept(), "accept a call")
        wanted = self._wanted = _Prompt()
        self._hand_out()
        return wanted

    def close(self) -> None:
        """Drop the calls that have not begun, because the shutdown would wait for them.

        Open requests must not be cancelled, since gRPC still writes to them. The shutdown ends them.
        """
        self._is_closed, self._wanted = True, None
        self._arrived.clear()

    def abort(self) -> None:
        if self._wanted is not None and not self._wanted.done():
            self._wanted.set_exception(TimeoutError("the server does not stop"))
        self.close()

    async def _accept(self) -> None:
        if self._is_closed:
            return
        try:
            self._arrived.append(await self._request())
        except Exception as error:  # noqa: BLE001  gRPC's main loop gets it
            self._arrived.append(error)
        if self._is_closed:
            self._arrived.clear()
        self._hand_out()

    def _hand_out(self) -> None:
        if self._arrived and (wanted := self._wanted) is not None and not wanted.done():
            self._unclaimed -= 1
            if isinstance(call := self._arrived.popleft(), Exception):
                wanted.set_exception(call)
                # At a shutdown, nobody may look at the error, and asyncio would log it.
                wanted.exception()
            else:
                wanted.set_result(call)


class _Core(_cygrpc.AioServer):  # type: ignore[misc]  # gRPC's extension has no types
    runtime: Runtime
    drains_wakeups = False
    has_requested = False

    async def _server_main_loop(self, started: asyncio.Future[bool]) -> None:
        self._calls = _Calls(super()._request_call, self.runtime)
        try:
            await super()._server_main_loop(started)
        finally:
            self._calls.close()
            del self._calls

    # Older versions call the first of these, and newer ones the second.
    def _request_call(self) -> _Prompt:
        self.has_requested = True
        return self._calls.next()

    def _make_request_call_future(self, method_bytes: bytes | None = None) -> _Prompt:
        return self._request_call()
