"""Serves the streaming services over gRPC, with reflection, TLS and authentication."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import grpc
import grpc.aio
from grpc_reflection.v1alpha import reflection, reflection_pb2

from woodpecker.base.runtime.forks import keep_after_fork, use_threads_of
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import InvalidRequest
from woodpecker.observability.refusals import Refusals
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer, Principal
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import CONNECTION, FrameMemory, PartServer
from woodpecker.streaming.requests.parts import GetPart, PutPart
from woodpecker.streaming.transport import grpc_route
from woodpecker.streaming.transport.direct_port import DirectPort
from woodpecker.streaming.transport.frame_pipes import FramePipes
from woodpecker.streaming.transport.grpc_access import (
    FOR,
    HEADER,
    INNER,
    SESSION,
    server_credentials,
)
from woodpecker.streaming.transport.grpc_frames import (
    SERVICES,
    STREAMS,
    UNARY,
    UnaryMethod,
)
from woodpecker.streaming.transport.grpc_identity import decode_caller
from woodpecker.streaming.transport.grpc_route import GrpcRoute
from woodpecker.streaming.transport.grpc_sessions import TokenSessions
from woodpecker.streaming.transport.grpc_settings import DEFAULTS, GrpcSettings
from woodpecker.streaming.transport.grpc_status import status_of
from woodpecker.streaming.transport.grpc_trial import MakeServer, choose_server, plain_server
from woodpecker.streaming.transport.services import Services, StreamKind, ended, failed
from woodpecker.streaming.transport.shared_data import SharedData

# gRPC reports a cancelled call first as closed by its client, and a moment later as cancelled.
CLOSE_PAUSE_MS = 50
GOODBYE_S = 0.5  # the time to notify clients of a shutdown, without which gRPC logs errors

_IS_FORWARDED: ContextVar[bool] = ContextVar("is_forwarded", default=False)


class GrpcServer:
    """A server that binds its address at once, and answers calls after ``start``.

    Args:
        address: ``host:port``. Port 0 picks a free port.
    Raises: InvalidRequest: the address is in use or not local, or a TLS file is invalid.
    """

    def __init__(
        self,
        address: str,
        runtime: Runtime,
        access: Access | None = None,
        settings: GrpcSettings = DEFAULTS,
        make_server: MakeServer = plain_server,
    ) -> None:
        use_threads_of("grpc")
        access = access or Access()
        self.settings = settings
        self._runtime = runtime
        self._services = Services()
        self._scope = Scope(runtime)
        self._encoding_work = WorkBudget()
        self._data = SharedData(STREAMS[StreamKind.CONSUME].down)
        self._ends: dict[int, _ServerEnd] = {}
        self._streams: Counter[str] = Counter()  # by connection
        self._sessions = TokenSessions(runtime)
        self._made = 0
        self._has_served = False
        self._has_tls = access.has_tls
        self._refusals = Refusals(runtime, "this process")
        self._authorizer = Authorizer(Keyring(access, runtime), runtime, Rules())
        self._stop_watching: Callable[[], None] = lambda: None
        self._direct = DirectPort(runtime, access, settings)
        self._server = keep_after_fork(make_server(settings.server_options(), runtime))
        self.address = f"{address.rpartition(':')[0]}:{self._bind(address, access)}"

    @classmethod
    async def open(
        cls,
        address: str,
        runtime: Runtime,
        access: Access | None = None,
        settings: GrpcSettings = DEFAULTS,
    ) -> GrpcServer:
        """Return a server that accepts many calls at once, if the installed gRPC allows that."""
        return cls(address, runtime, access, settings, await choose_server(runtime))

    def _bind(self, address: str, access: Access) -> int:
        credentials = server_credentials(access)
        try:
            port = (
                self._server.add_insecure_port(address)
                if credentials is None
                else self._server.add_secure_port(address, credentials)
            )
        except RuntimeError as error:  # gRPC's error gives no reason
            text = f"cannot listen on {address}: it is in use, or belongs to another machine; give another port "
            raise InvalidRequest(
                text + "(--port or --listen), or stop the process that uses it"
            ) from error
        return port

    async def start(self, services: Services, direct_port: int | None = None) -> None:
        """Start serving. With ``direct_port``, also accept direct connections. Port 0 picks one.

        Raises: InvalidRequest: that port is in use.
        """
        if direct_port is not None:
            await self._direct.listen(self.address, direct_port)
        self._services = services
        self._encoding_work = WorkBudget(services.scheduler, Kind.FOLLOW)
        self._authorizer = services.authorizer or self._authorizer
        self._stop_watching = self._authorizer.watch(self._recheck_permissions)
        names = (*(service.full_name for service in SERVICES), reflection.SERVICE_NAME)
        self._server.add_generic_rpc_handlers([_Methods(self, names)])
        await self._server.start()
        self._has_served = True

    async def close(self) -> None:
        """Abort all streams and calls, wait for their handlers, and release the port."""
        self._stop_watching()
        if not self._has_served:
            await self._server.start()  # gRPC releases the port only of a server that has started
        for end in list(self._ends.values()):
            end.cut()
        await self._scope.clear()
        self._data.forget()
        await self._direct.close()
        await self._server.stop(GOODBYE_S)

    # --- called by the method handlers ---

    async def admit(self, context: grpc.aio.ServicerContext[Any, Any], path: str) -> None:
        """Authenticate a call by its headers and set ``PRINCIPAL``, or abort the call."""
        headers: Any = context.invocation_metadata() or ()
        shown = [value for name, value in headers if name == HEADER]
        names: Any = context.auth_context().get("x509_common_name", ())
        CONNECTION.set(peer := context.peer())
        host = host_of(peer)
        try:
            principal = await self._authorizer.authenticate(
                _text(shown[0]) if len(shown) == 1 else "",
                path,
                names=[_text(name) for name in names],
                is_private=self._has_tls,
                host=host,
            )
        except Refused as error:
            self._refusals.add(host, str(error))
            self._authorizer.note("connect", principal=Principal(host=host), refused=str(error))
            if error.refusal.kind is not ErrorCode.DENIED:
                await _refuse(context, error)
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, str(error))
        if principal.token is not None:
            self._sessions.renew(principal, _session_of(context))
        says_inner = any(name == INNER for name, _ in headers)
        is_inner = principal.who.is_member and says_inner
        caller = next((decode_caller(_text(value)) for name, value in headers if name == FOR), None)
        _IS_FORWARDED.set(is_inner or (says_inner and self._authorizer.is_open))
        PRINCIPAL.set(replace(principal, host=host, is_inner=is_inner).acting_for(caller))

    def part_memory(self) -> AbstractAsyncContextManager[None]:
        """See ``PartServer``."""
        handler = self._services.handler
        return handler.part_memory() if isinstance(handler, PartServer) else nullcontext()

    def _recheck_permissions(self) -> None:
        """Abort the streams whose credentials are no longer valid.

        Their clients can reconnect with a newer secret or key.
        """
        for end in list(self._ends.values()):
            if not self._authorizer.is_current(end.principal):
                end.cut()

    async def answer(
        self, method: UnaryMethod, data: bytes, context: grpc.aio.ServicerContext[Any, Any]
    ) -> Any:
        """Serve a unary call. Once it has its turn, it runs to its end even if the caller cancels."""
        try:
            request = method.read_request(data)
            await self._services.wait_for_turn(request)
            task = self._scope.task(self._services.answer(request), f"answer {method.path}")
            task.add_done_callback(mark_error_seen)  # the caller may be gone by then
            return method.encode_reply(await share_of(task))
        except Refused as error:
            await _refuse(context, error)

    async def serve_stream(
        self, kind: StreamKind, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        """Serve a stream."""
        connection = context.peer()
        if self._streams[connection] >= self.settings.connection_streams:
            text = f"this connection has {self._streams[connection]} streams: end some, or connect again"
            await _refuse(context, Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text)))
        self._streams[connection] += 1
        try:
            await self._serve_stream(kind, context)
        finally:
            self._streams[connection] -= 1
            if not self._streams[connection]:
                del self._streams[connection]

    async def _serve_stream(
        self, kind: StreamKind, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        route = GrpcRoute(context, self.settings, is_client=False)
        down, up = STREAMS[kind].down, STREAMS[kind].up
        budgets = self._encoding_work, WorkBudget(self._services.scheduler)
        encode = self._data.encode if kind is StreamKind.CONSUME else down.encode_or_steps
        pipes = FramePipes(kind, encode, up.read, up.reading, budgets)
        end = _ServerEnd(route, pipes, kind, self.settings.request_ms)
        headers: Any = context.invocation_metadata() or ()
        # Only Woodpecker's own client sends this header, and it does so for every stream.
        end.is_foreign = all(name != grpc_route.HEADER for name, _ in headers)
        self._made += 1
        number = self._made
        self._ends[number] = end
        self._scope.background(self._work(kind, end), f"serve {kind}")
        reading = self._scope.background(end.read(self._runtime), f"read {kind}")
        try:
            with (
                self._sessions.limit(end, _session_of(context)),
                self._direct.offer(route) as offer,
            ):
                if offer and not end.is_foreign:
                    await context.send_initial_metadata(((grpc_route.HEADER, offer),))
                await end.write()
        except Refused as error:
            await _refuse(context, error)
        finally:
            end.cut()
            reading.cancel()
            del self._ends[number]

    async def _work(self, kind: StreamKind, end: _ServerEnd) -> None:
        try:
            await self._services.stream(kind)(end)
            end.finish(None)
        except Refused as error:
            end.finish(error)
        except Exception as error:  # noqa: BLE001  the client gets an error, and the cause is logged
            end.finish(failed(kind, error))


class _ServerEnd:
    """The server's end of a stream, which stays usable after its gRPC call is cancelled."""

    def __init__(self, route: GrpcRoute, pipes: FramePipes, what: str, first_ms: int) -> None:
        self.principal: Principal = PRINCIPAL.get()
        self.is_foreign = False
        self._route = route
        self._what = what
        self._first_ms = first_ms
        self._pipes = pipes
        self._out, self._into = self._pipes.out, self._pipes.into
        self.offer, self.receive_or_pass = self._pipes.offer, self._into.take

    async def send(self, frame: Any) -> None:
        await self._pipes.send(frame)

    async def drain(self) -> None:
        await self._pipes.drain()
        if (direct := self._route.writes) is not None:
            await direct.drain()

    def unsent_bytes(self) -> int | None:
        return None if (direct := self._route.writes) is None else direct.unsent_bytes()

    def reserve_from(self, memory: FrameMemory) -> None:
        # A member holds memory until what it forwards is answered. If that had to wait here, two
        # members could wait for each other.
        if not _IS_FORWARDED.get():
            self._route.memory = memory

    async def receive(self) -> Any:
        return await self._into.take()

    async def close(self) -> None:
        self._out.close()

    def cut(self) -> None:
        self._out.cut()
        self._into.cut()
        self._route.cut()
        self._pipes.end_draining()

    def finish(self, reason: Refused | None) -> None:
        """End the stream after the frames that were already sent, with ``reason`` as its error."""
        self._out.close(reason)
        self._into.refuse()

    async def read(self, runtime: Runtime) -> None:
        """Pass the client's frames on to the service."""
        try:
            await self._pipes.read_all(self._route, await self._first())
            await runtime.sleep_ms(CLOSE_PAUSE_MS)
            self._into.close()
        except Refused as error:
            self._out.close(error)
            self._into.cut()
        except grpc.aio.BaseError, ConnectionError:
            self.cut()
        finally:
            memory, self._route.memory = self._route.memory, None
            if memory is not None:
                memory.release()

    async def _first(self) -> Any:
        """Return the client's first frame. Raises: Refused: it did not arrive in time."""
        try:
            async with asyncio.timeout(self._first_ms / 1000):
                return await self._route.read()
        except TimeoutError:
            text = f"nothing came on this stream within {self._first_ms} ms; open it again"
            raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None

    async def write(self) -> None:
        """Send the service's frames until it ends. Raises: Refused: it ended with an error."""
        try:
            await self._pipes.write_all(self._route)
        except ConnectionError:
            raise ended(self._what) from None
        except Refused:
            await self._route.end_writing()
            raise
        await self._route.end_writing()


async def _refuse(context: grpc.aio.ServicerContext[Any, Any], error: Refused) -> None:
    code, details, trailers = status_of(error.refusal)
    await context.abort(code, details, trailers)


def host_of(peer: str) -> str:
    """Return the host of a gRPC peer such as ``ipv4:127.0.0.1:5`` or ``ipv6:%5B::1%5D:5``."""
    return unquote(peer.partition(":")[2]).rpartition(":")[0].strip("[]") or peer


def _session_of(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    headers: Any = context.invocation_metadata() or ()
    return next((_text(value) for name, value in headers if name == SESSION), "")


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode(errors="replace")


class _Methods(grpc.GenericRpcHandler):
    """Finds the handler for a method's path."""

    def __init__(self, server: GrpcServer, names: Sequence[str]) -> None:
        self._found: dict[str, grpc.RpcMethodHandler[Any, Any]] = {}
        for kind, stream in STREAMS.items():
            self._found[stream.path] = _stream_handler(server, kind)
        for request, unary in UNARY.items():
            self._found[unary.path] = _unary_handler(
                server, unary, is_part=request in (PutPart, GetPart)
            )
        path = f"/{reflection.SERVICE_NAME}/ServerReflectionInfo"
        self._found[path] = _reflection_handler(server, names, path)

    def service(
        self, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        return self._found.get(handler_call_details.method)


def _without_cycles(behave: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Wrap a handler, so that a call that it aborts is freed without the garbage collector.

    gRPC keeps the error in the call's state, and the frames in the error refer to that state.
    """

    async def wrapped(*arguments: Any) -> None:
        try:
            await behave(*arguments)
        except grpc.aio.AbortError as error:
            del arguments
            error.__traceback__ = error.__context__ = None
            raise

    return wrapped


def _stream_handler(server: GrpcServer, kind: StreamKind) -> grpc.RpcMethodHandler[Any, Any]:
    async def behave(_: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        await server.admit(context, STREAMS[kind].path)
        await server.serve_stream(kind, context)

    make: Any = grpc.stream_stream_rpc_method_handler
    found: grpc.RpcMethodHandler[Any, Any] = make(
        _without_cycles(behave),
    )
    return found


def _unary_handler(
    server: GrpcServer, method: UnaryMethod, *, is_part: bool
) -> grpc.RpcMethodHandler[Any, Any]:
    """Return a handler that reads the request itself, because gRPC would wait for it forever."""

    async def behave(_: Any, context: grpc.aio.ServicerContext[Any, Any]) -> None:
        await server.admit(context, method.path)
        if not is_part:
            await context.write(await answer(context))
            return
        # The memory covers a part from before it is read, or until the client has taken it.
        async with server.part_memory():
            reply = await answer(context)
            with suppress(TimeoutError):
                async with asyncio.timeout(server.settings.request_ms / 1000):
                    await context.write(reply)

    async def answer(context: grpc.aio.ServicerContext[Any, Any]) -> Any:
        try:
            async with asyncio.timeout(server.settings.request_ms / 1000):
                data = await context.read()
        except TimeoutError:
            text = f"no request came within {server.settings.request_ms} ms; nothing was done"
            await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, text)
        if data is grpc.aio.EOF:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "a call without a request")
        return await server.answer(method, data, context)

    make: Any = grpc.stream_stream_rpc_method_handler
    found: grpc.RpcMethodHandler[Any, Any] = make(_without_cycles(behave))
    return found


def _reflection_handler(
    server: GrpcServer, names: Sequence[str], path: str
) -> grpc.RpcMethodHandler[Any, Any]:
    """Return a handler that describes the services to authenticated callers."""
    servicer: Any = reflection.aio.ReflectionServicer(names)

    async def behave(asked: Any, context: grpc.aio.ServicerContext[Any, Any]) -> AsyncIterator[Any]:
        await server.admit(context, path)
        async for reply in servicer.ServerReflectionInfo(asked, context):
            yield reply

    make: Any = grpc.stream_stream_rpc_method_handler
    found: grpc.RpcMethodHandler[Any, Any] = make(
        behave,
        request_deserializer=reflection_pb2.ServerReflectionRequest.FromString,
        response_serializer=reflection_pb2.ServerReflectionResponse.SerializeToString,
    )
    return found
