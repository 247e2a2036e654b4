"""A ``Dialer`` over gRPC, which opens one channel for each address when it is first used."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError

from woodpecker.base.runtime.forks import keep_after_fork, use_threads_of
from woodpecker.base.runtime.grpc_wakeups import drain_grpc_wakeups
from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.tls import speaks_tls, state_of, why_refused
from woodpecker.base.security.tokens import TokenFunction, check_private, issuer_of
from woodpecker.errors import InvalidRequest
from woodpecker.observability.levels import Level
from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.auth.authorizer import ON_BEHALF
from woodpecker.streaming.core.refusals import LOGIN_OVER, NOBODY, ErrorCode, Refusal, Refused
from woodpecker.streaming.ports import Stream
from woodpecker.streaming.requests import Locate, Request
from woodpecker.streaming.requests.parts import PutPart
from woodpecker.streaming.transport import direct_port, grpc_route
from woodpecker.streaming.transport.frame_pipes import FramePipes
from woodpecker.streaming.transport.grpc_access import client_credentials
from woodpecker.streaming.transport.grpc_frames import STREAMS, UNARY, StreamMethod, invalid
from woodpecker.streaming.transport.grpc_identity import Identity
from woodpecker.streaming.transport.grpc_settings import DEFAULTS, GrpcSettings
from woodpecker.streaming.transport.grpc_status import cause_of, refusal_of
from woodpecker.streaming.transport.grpc_tokens import TokenKeeper
from woodpecker.streaming.transport.services import StreamKind, ended

NO_METHOD = "/woodpecker.streaming/None"  # no server has this method, so a call that gets through does no harm
CUT = "Socket closed"  # gRPC's error if a client without TLS reaches a server with TLS
PROBE_TIMEOUT_S = 1.0
# Closing a channel ends its watches at once, unless a stream on it is still referenced somewhere.
WATCH_END_S = 0.1
# A server gives these for an unknown method or caller. Any other status means that it was not reached.
ANSWERS = (
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED,
)
LEAST_FRAME_BYTES = {
    STREAMS[StreamKind.WORK].path: grpc_route.WORK_FRAME_BYTES,
    STREAMS[StreamKind.PRODUCE].path: grpc_route.PRODUCE_FRAME_BYTES,
}

MOST_UNUSED_CHANNELS = 256


_log = logging.getLogger("woodpecker.access")


class GrpcDialer:
    """The ``Dialer`` that connects through gRPC.

    Args:
        keyring: the keys of a member's process, or None in a client.
        tokens: a client's function that returns its OAuth token.
        level: the metric that counts its channels.
    Raises: InvalidRequest: a TLS file or ``access.key`` is invalid.
    """

    def __init__(
        self,
        runtime: Runtime,
        access: Access | None = None,
        settings: GrpcSettings = DEFAULTS,
        keyring: Keyring | None = None,
        tokens: Callable[[], str] | None = None,
        level: Level | None = None,
    ) -> None:
        use_threads_of("grpc")
        access = access or Access()
        self.runtime = runtime
        self.settings = settings
        self._options = settings.client_options()
        self.access = access
        self._credentials = client_credentials(access)
        self._files = state_of(access)
        self.identity = Identity(runtime, access, keyring)
        issuer = None if keyring else TokenFunction(tokens) if tokens else issuer_of(access)
        self.tokens = None if issuer is None else TokenKeeper(issuer, runtime, self._renew_streams)
        self._renewals = Scope(runtime)
        self._renewing: dict[str, asyncio.Task[None]] = {}  # by address
        self._channels: dict[str, grpc.aio.Channel] = {}  # least recently used first
        self._former: list[grpc.aio.Channel] = []  # their certificates have since changed
        self._users: Counter[grpc.aio.Channel] = Counter()  # the calls and streams in progress
        self._level = level
        if level is not None:
            level.add(self._count_channels)
        self._tasks = Scope(runtime)
        self._watches = Scope(runtime)
        self._streams: dict[int, GrpcStream] = {}
        self._made = 0
        self.is_closed = False

    def endpoint(self, address: str) -> GrpcEndpoint:
        return GrpcEndpoint(self, address)

    async def close(self) -> None:
        if self._level is not None and not self.is_closed:
            self._level.remove(self._count_channels)
        self.is_closed = True
        for stream in list(self._streams.values()):
            stream.cut()
        if self.tokens is not None:
            await self.tokens.close()
        await self._renewals.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for channel in (*self._channels.values(), *self._former):
            await channel.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(WATCH_END_S):
                await asyncio.gather(*self._watches, return_exceptions=True)

    # --- for endpoints and streams ---

    def acquire(self, address: str) -> grpc.aio.Channel:
        """Return the channel for a call or stream. Call ``release`` when it has ended.

        gRPC resolves a name when it loses a connection, and tries that address at the next call,
        however much later. A pod has a new address by then, and the old one drops packets. So a
        channel that is neither connected nor in use is replaced. Whenever a channel is added, all
        such channels are closed, because many addresses are never called again.

        Raises: Refused(UNAVAILABLE): the dialer is closed.
        """
        if self.is_closed:
            text = f"{address}: this client is closed; nothing was sent"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text))
        if self._credentials is not None:
            self._look_at_files()
        self._close_unused([address] if address in self._channels else list(self._channels))
        channel = self._channels.pop(address, None) or self._new_channel(address)
        self._channels[address] = channel
        self._users[channel] += 1
        if self._level is not None:
            self._level.report(self._count_channels)
        return channel

    def _new_channel(self, address: str) -> grpc.aio.Channel:
        channel = keep_after_fork(
            grpc.aio.insecure_channel(address, options=self._options)
            if self._credentials is None
            else grpc.aio.secure_channel(address, self._credentials, options=self._options)
        )
        drain_grpc_wakeups()
        return channel

    def release(self, channel: grpc.aio.Channel) -> None:
        """See ``acquire``."""
        self._users[channel] -= 1
        if not self._users[channel]:
            del self._users[channel]

    def _close_unused(self, addresses: list[str]) -> None:
        """Close the unused channels that are outdated, or are among these and idle or too many."""
        closing = [former for former in self._former if not self._users[former]]
        self._former = [former for former in self._former if self._users[former]]
        unused = [known for known in addresses if not self._users[self._channels[known]]]
        for rank, address in enumerate(reversed(unused), 1):
            # A channel whose server is gone keeps reconnecting instead of becoming idle.
            is_idle = self._channels[address].get_state() is grpc.ChannelConnectivity.IDLE
            if is_idle or rank >= MOST_UNUSED_CHANNELS:
                closing.append(self._channels.pop(address))
        for channel in closing:
            self._tasks.background(channel.close(), "close an unused channel")

    def _count_channels(self) -> int:
        return len(self._channels) + len(self._former)

    async def token_for(self, address: str) -> str:
        """Return the OAuth token for a call, or "" if this client has none. Raises: Refused."""
        if self.tokens is None:
            return ""
        try:
            check_private(address.rpartition(":")[0].strip("[]"), has_tls=self.access.has_tls)
        except InvalidRequest as error:
            raise Refused(Refusal(kind=ErrorCode.DENIED, message=str(error))) from None
        return await self.tokens.token()

    def _renew_streams(self, token: str) -> None:
        """Show a new token to each server that has streams with an older one."""
        for stream in self._streams.values():
            if stream.token not in ("", token) and stream.address not in self._renewing:
                work = self._renew_at(stream.address, token)
                self._renewing[stream.address] = self._renewals.background(work, "renew streams")

    async def _renew_at(self, address: str, token: str) -> None:
        streams = [
            other for other in self._streams.values() if other.address == address and other.token
        ]
        try:
            # Any call renews them, and this one asks for nothing.
            await self.endpoint(address).call(Locate(names=(), cached=True))
        except Refused as error:
            if error.refusal.kind in (ErrorCode.UNAVAILABLE, ErrorCode.UNKNOWN):
                return
            if error.refusal.kind is ErrorCode.DENIED:
                _log.warning("the new token is refused: %s", error)
        finally:
            del self._renewing[address]
        for stream in streams:
            stream.token = token

    async def state_change(
        self, channel: grpc.aio.Channel, state: grpc.ChannelConnectivity
    ) -> None:
        """Wait until the channel has left this state, or is closed.

        gRPC cannot cancel such a watch, and logs a traceback if it ends after its event loop. So it
        outlives a caller that is cancelled, and ``close`` waits for it.
        """
        watch = self._watches.task(channel.wait_for_state_change(state), "watch a connection")
        # A watch fails or is cancelled only if the channel is closed, which its state then shows.
        await share_of(asyncio.gather(watch, return_exceptions=True))

    def _look_at_files(self) -> None:
        """Reload changed certificates for new channels. Running streams keep their channels."""
        files = state_of(self.access)
        if files == self._files:
            return
        self._files = files
        try:
            self._credentials = client_credentials(self.access)
        except (InvalidRequest, OSError) as error:
            _log.warning(
                "this client's certificates cannot be reloaded, so the previous ones stay in use: %s",
                error,
            )
            return
        self._former += self._channels.values()
        self._channels = {}

    async def why_refused(self, address: str, cause: str) -> str:
        """Return what is wrong with TLS on either side, or "". gRPC does not report that."""
        host, _, port = address.rpartition(":")
        host = host.strip("[]")
        if self._credentials is not None:
            return await why_refused(host, int(port), self.access)
        if CUT in cause and await speaks_tls(host, int(port)):
            return "it speaks TLS: give tls_ca= in Python, or WOODPECKER_TLS_CA to a command"
        return ""

    def run(
        self,
        stream: GrpcStream,
        read: Coroutine[Any, Any, None],
        *others: Coroutine[Any, Any, None],
    ) -> None:
        """Start the tasks of a stream, which is aborted when the dialer closes.

        ``read`` ends with the call, and the other tasks are then cancelled.
        """
        self._made += 1
        number = self._made
        self._streams[number] = stream

        async def main() -> None:
            writers = Scope(self.runtime, on_failure=lambda _: stream.cut())
            for work in others:
                writers.background(work, f"write {stream.what}")
            try:
                await read
            finally:
                # gRPC never finishes a write if its call is cancelled while it connects.
                await writers.close()
                del self._streams[number]

        self._tasks.background(main(), f"carry {stream.what}")


class GrpcEndpoint:
    """The ``Endpoint`` at one gRPC address."""

    def __init__(self, dialer: GrpcDialer, address: str) -> None:
        self.address = address
        self._dialer = dialer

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
        channel = self._dialer.acquire(self.address)
        try:
            return await self._call(channel, request, timeout_ms, may_renew=True)
        finally:
            self._dialer.release(channel)

    async def _call[Reply](
        self,
        channel: grpc.aio.Channel,
        request: Request[Reply],
        timeout_ms: int,
        *,
        may_renew: bool,
    ) -> Reply:
        method = UNARY[type(request)]
        what = f"{type(request).__name__} to {self.address}"
        try:
            message: Any = method.encode_request(request)
        except ValueError as error:  # for example, a number that does not fit in its field
            raise invalid(f"{what} cannot be sent: {error}") from None
        start_ms = self._dialer.runtime.monotonic_ms()
        make: Any = channel.unary_unary
        if isinstance(request, PutPart):
            # A unary call would keep two more copies of the part until its reply.
            make, message = channel.stream_unary, iter([message])
        unary = make(method.path, response_deserializer=method.parse_reply)
        identity, tokens, token = self._dialer.identity, self._dialer.tokens, ""
        try:
            if channel.get_state() is not grpc.ChannelConnectivity.READY:
                await self._connect(channel, what, timeout_ms)
            if tokens is not None:
                token = await self._token(timeout_ms)
            left_ms = timeout_ms - (self._dialer.runtime.monotonic_ms() - start_ms)
            call = unary(
                message,
                metadata=identity.headers(method.path, token),
                timeout=max(left_ms, 1) / 1000,
            )
            reply = await keep_after_fork(call)
        except grpc.aio.AioRpcError as error:
            if tokens is not None and error.code() is grpc.StatusCode.UNAUTHENTICATED:
                # The token may have expired on its way, or its key may have been withdrawn.
                tokens.discard(token)
                if (
                    may_renew
                    and await self._token(timeout_ms) != token
                    and not self._dialer.is_closed
                ):
                    return await self._call(channel, request, timeout_ms, may_renew=False)
            raise Refused(refusal_of(error, what)) from error
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not self._dialer.is_closed or (task is not None and task.cancelling()):
                raise
            raise ended(what) from None  # closing a channel cancels its pending calls
        return method.decode_reply(reply)  # type: ignore[no-any-return]  # the request's reply

    async def _token(self, timeout_ms: int) -> str:
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                return await self._dialer.token_for(self.address)
        except TimeoutError:
            text = "the function given as token= has not returned yet; nothing was sent"
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=text)) from None

    async def _connect(self, channel: grpc.aio.Channel, what: str, timeout_ms: int) -> None:
        """Wait until the channel is connected, so that a failure proves that nothing was sent."""
        cause, backoff = "it is not answered", Backoff(self._dialer.runtime)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                while True:
                    state = channel.get_state(try_to_connect=True)
                    if state is grpc.ChannelConnectivity.READY:
                        return
                    if state is grpc.ChannelConnectivity.SHUTDOWN:
                        break
                    if state is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                        await self._dialer.state_change(channel, state)
                    elif found := await _why_not(channel):
                        cause = found
                        break
                    else:
                        await backoff.pause()
        except TimeoutError, grpc.aio.UsageError:
            pass  # UsageError: the channel was closed meanwhile
        kind, reason = ErrorCode.UNAVAILABLE, NOBODY
        if why := await self._dialer.why_refused(self.address, cause):
            kind, reason, cause = ErrorCode.DENIED, "", why
        text = f"{what}: no connection: {cause}; nothing was sent"
        raise Refused(Refusal(kind=kind, message=text, reason=reason))

    def _open(self, kind: StreamKind) -> GrpcStream:
        return GrpcStream(self._dialer, STREAMS[kind], self.address, f"{kind} to {self.address}")


async def _why_not(channel: grpc.aio.Channel) -> str:
    """Return why a channel is not connected, or "" if it is by now.

    gRPC reports the reason only in the error of a call, so this makes one.
    """
    probe: Any = channel.unary_unary(NO_METHOD)
    try:
        await keep_after_fork(probe(b"", timeout=PROBE_TIMEOUT_S))
    except grpc.aio.AioRpcError as error:
        if error.code() not in ANSWERS:
            return cause_of(error)
    return ""


class GrpcStream:
    """The client's end of a stream.

    Attributes:
        token: the newest OAuth token that the server has for this stream, or "".
    """

    def __init__(self, dialer: GrpcDialer, method: StreamMethod, address: str, what: str) -> None:
        self.what = what
        self.address = address
        self.token = ""
        self._identity, self._tokens = dialer.identity, dialer.tokens
        down = method.down
        # A member that forwards a client's frames must serve others meanwhile.
        in_steps = ON_BEHALF.get() is not None
        self._pipes = FramePipes(
            what,
            method.up.encode_or_steps if in_steps else method.up.encode,
            lambda data: down.decode(*down.parse(data)),
            (lambda data: down.decoding(*down.parse(data))) if in_steps else None,
            reads_bursts=not in_steps,
        )
        self._out, self._into = self._pipes.out, self._pipes.into
        self.offer, self.receive_or_pass = self._pipes.offer, self._into.take
        self._call: Any = None
        if self._tokens is None:
            self._begin(dialer, method)
        else:
            dialer.run(self, self._begin_with_token(dialer, method))

    async def _begin_with_token(self, dialer: GrpcDialer, method: StreamMethod) -> None:
        try:
            self.token = await dialer.token_for(self.address)
        except Refused as error:
            self._into.close(error)
        if not self._into.is_closed:
            self._begin(dialer, method)
        else:
            self._out.cut()

    def _begin(self, dialer: GrpcDialer, method: StreamMethod) -> None:
        try:
            channel = dialer.acquire(self.address)
        except Refused:
            self.cut()
            return
        open_stream: Any = channel.stream_stream(method.path)
        headers = self._identity.headers(method.path, self.token)
        self._call = keep_after_fork(open_stream(metadata=(*headers, (grpc_route.HEADER, "1"))))
        least_bytes = LEAST_FRAME_BYTES.get(method.path, 0)
        route = self._route = grpc_route.GrpcRoute(
            self._call, dialer.settings, is_client=True, least_frame_bytes=least_bytes
        )
        self._call.add_done_callback(lambda _: route.cut())
        self._call.add_done_callback(lambda _: dialer.release(channel))
        dialer.run(self, self._read(), self._write(), self._go_direct(dialer))

    async def send(self, frame: Any) -> None:
        await self._pipes.send(frame)

    async def receive(self) -> Any:
        return await self._into.take()

    async def close(self) -> None:
        self._out.close()

    def cut(self) -> None:
        self._out.cut()
        self._into.cut()
        if self._call is not None:
            self._call.cancel()

    async def _go_direct(self, dialer: GrpcDialer) -> None:
        await self._route.busy.wait()
        offer = (await self._call.initial_metadata()).get(grpc_route.HEADER, "")
        timeout_ms = dialer.settings.connect_ms
        if direct := await direct_port.connect(self.address, offer, dialer.access, timeout_ms):
            self._route.attach(direct)

    async def _write(self) -> None:
        try:
            await self._pipes.write_all(self._route)
            await self._route.end_writing()
            await self._call.done_writing()
        except Refused, grpc.aio.AioRpcError, asyncio.InvalidStateError, ConnectionError:
            pass  # the reader learns why
        except (TypeError, ValueError) as error:
            self._refuse(f"{self.what}: a frame cannot be sent as it is: {error}")
        except asyncio.CancelledError:
            if not self._call.cancelled():
                raise

    def _refuse(self, why: str) -> None:
        """Fail the stream, so that nobody waits for the response to a frame that was never sent."""
        self._out.cut()
        self._into.close(Refused(Refusal(kind=ErrorCode.INVALID, message=why)))
        self._call.cancel()

    async def _read(self) -> None:
        try:
            await self._pipes.read_all(self._route, await self._route.read())
            self._into.close()
        except grpc.aio.AioRpcError as error:
            self._into.close(Refused(self._refusal(error)))
        except ConnectionError, DecodeError:
            self._into.close(ended(self.what))
        except Refused as error:
            self._into.close(error)
        except asyncio.CancelledError:
            if not self._call.cancelled():
                raise
            if not self._into.is_closed:  # a closed pipe still has its error to deliver
                self._into.cut()
        finally:
            self._out.cut()
            self._call.cancel()

    def _refusal(self, error: grpc.aio.AioRpcError) -> Refusal:
        found = refusal_of(error, self.what)
        if self._tokens is not None and error.code() is grpc.StatusCode.UNAUTHENTICATED:
            self._tokens.discard(self.token)
            return replace(found, reason=LOGIN_OVER) if self._tokens.is_fixed else found
        return found
