"""Calls to an etcd cluster: endpoints, TLS, login, failover. No request that writes is sent twice.

A request goes out only on a connection that stands, so what was certainly not sent is known, and
the next endpoint is tried; once a write was sent, a lost reply is ``OutcomeUnknown``.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Protocol

import grpc
import grpc.aio

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.forks import keep_after_fork, use_threads_of
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.waves import together
from woodpecker.errors import Closed, InvalidRequest, OutcomeUnknown, Unavailable
from woodpecker.log.metadata import etcd_pb2 as pb
from woodpecker.log.metadata.etcd_channels import EtcdChannel, EtcdChannels, EtcdTls
from woodpecker.log.metadata.etcd_errors import (
    has_no_logins,
    is_node_failure,
    map_error,
    needs_login,
)
from woodpecker.log.rules.endpoints import outvoted

CONNECT_POLL_MS = 5
ROUND_PAUSE_MS = 50
WHY_TIMEOUT_MS = 200
COMPARE_MS = 1_000  # how long a hanging endpoint delays the start of a client
REQUIRE_LEADER = ("hasleader", "true")  # a cut-off member then refuses at once

_log = logging.getLogger(__name__)


class Message(Protocol):
    """A generated protobuf message."""

    def SerializeToString(self) -> bytes: ...  # noqa: N802


@dataclass(frozen=True, slots=True, kw_only=True)
class Method[Reply: Message]:
    """One RPC of etcd. ``repeatable``: sending it twice does no harm."""

    path: str
    decode: Callable[[bytes], Reply]
    repeatable: bool
    stream: bool = False


RANGE = Method(path="/etcdserverpb.KV/Range", decode=pb.RangeResponse.FromString, repeatable=True)
TXN = Method(path="/etcdserverpb.KV/Txn", decode=pb.TxnResponse.FromString, repeatable=False)
GRANT = Method(
    path="/etcdserverpb.Lease/LeaseGrant",
    decode=pb.LeaseGrantResponse.FromString,
    repeatable=True,  # a grant whose reply is lost runs out unused
)
REVOKE = Method(
    path="/etcdserverpb.Lease/LeaseRevoke",
    decode=pb.LeaseRevokeResponse.FromString,
    repeatable=True,
)
KEEP_ALIVE = Method(
    path="/etcdserverpb.Lease/LeaseKeepAlive",
    decode=pb.LeaseKeepAliveResponse.FromString,
    repeatable=True,
    stream=True,
)
WATCH = Method(
    path="/etcdserverpb.Watch/Watch",
    decode=pb.WatchResponse.FromString,
    repeatable=True,
    stream=True,
)
STATUS = Method(
    path="/etcdserverpb.Maintenance/Status",
    decode=pb.StatusResponse.FromString,
    repeatable=True,
)
AUTHENTICATE = Method(
    path="/etcdserverpb.Auth/Authenticate",
    decode=pb.AuthenticateResponse.FromString,
    repeatable=True,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdLogin:
    """User and password, for a cluster with authentication."""

    user: str
    password: str

    def __repr__(self) -> str:
        return f"EtcdLogin(user={self.user!r})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Marker:
    """A key that only the right cluster holds, with a value that ``is_ours`` accepts.

    etcd's own cluster id would not do. It comes from the addresses of the peers, so an empty
    cluster can have the old id, and a restored one a new id.
    """

    key: bytes
    is_ours: Callable[[bytes], bool]


class EtcdConnection:
    """Channels to all endpoints; one is used until it fails.

    Args:
        endpoints: ``host`` or ``host:port``, IPv6 in brackets.
        timeout_ms: for one call with all its tries.

    Attributes:
        marker: once it is set, requests go only to nodes that have shown it [C472].
        strangers: a message for each endpoint that lacked the marker when it was last asked, or
            disagreed with the others [C584].
        ignores_login: etcd has answered the last login by saying that it needs none.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        runtime: Runtime,
        *,
        tls: EtcdTls | None,
        login: EtcdLogin | None,
        timeout_ms: int,
    ) -> None:
        if not endpoints:
            raise InvalidRequest("etcd needs at least one endpoint: etcd://host:2379/prefix")
        use_threads_of("grpc")
        self.endpoints = tuple(_with_port(endpoint) for endpoint in endpoints)
        self._runtime = runtime
        self._channels = EtcdChannels(runtime, tls)
        self._login = login
        self._timeout_ms = timeout_ms
        self._current = 0
        self.marker: Marker | None = None
        self.strangers: dict[str, str] = {}
        self.ignores_login = False
        self._outvoted: set[str] = set()
        self._revision = 0  # the highest that was read since the endpoints were last compared

    async def call[Reply: Message](self, method: Method[Reply], request: Message) -> Reply:
        """Send ``request`` and return the reply.

        Raises:
            Unavailable: certainly not applied, or ``method`` may be repeated.
            OutcomeUnknown: sent, no definite answer. InvalidRequest: refused for good.
        """
        return (await self._call(method, request))[1]

    async def search(self, key: bytes) -> pb.RangeResponse:
        """Read a key, and ask the other endpoints too before saying that it is absent.

        Raises: as ``call``.
        """
        lacking: list[str] = []
        while True:
            endpoint, reply = await self._call(RANGE, pb.RangeRequest(key=key))
            if reply.kvs:
                # Another client may have created the key meanwhile, so the next call goes back and
                # verifies the endpoints that lacked it.
                self._current = self.endpoints.index([*lacking, endpoint][0])
                return reply
            if endpoint in lacking or len(lacking) + 1 == len(self.endpoints):
                return reply
            lacking.append(endpoint)
            self._turn(endpoint)

    async def verify_all(self) -> None:
        """Ask each endpoint that can be reached for the marker, which updates ``strangers``."""
        await self.compare(self._timeout_ms)
        for endpoint in self.endpoints:
            until_ms = self._runtime.monotonic_ms() + self._timeout_ms
            async with self._channels.use(endpoint) as channel:
                if await self._is_ready(channel, until_ms):
                    with suppress(Unavailable):
                        await self._prepare(channel, until_ms)

    async def compare(self, patience_ms: float = COMPARE_MS) -> None:
        """Find the endpoints that hold another copy of the store, and skip them [C584]."""
        if self.marker is None or len(self.endpoints) == 1:
            return
        first = await self._revisions(self.marker, self.endpoints, patience_ms)
        second = first
        if len(set(first.values())) > 1:
            second = await self._revisions(self.marker, list(first), patience_ms)
        # An endpoint that answers alone stays as it was judged.
        if len(second) > 1:
            found = outvoted({url: (first[url], second[url]) for url in second})
            shown = ", ".join(f"{url} has revision {number}" for url, number in second.items())
            for endpoint in sorted(found - self._outvoted):
                self.strangers[endpoint] = (
                    f"the endpoints of etcd disagree ({shown}), so {endpoint} is skipped: a node may "
                    "have been restored alone; compare the endpoints with `etcdctl member list`"
                )
                _log.warning("%s", self.strangers[endpoint])
            self._outvoted = (self._outvoted - second.keys()) | found
            self._revision = max((second[url] for url in second.keys() - found), default=0)

    async def _revisions(
        self, marker: Marker, endpoints: Sequence[str], patience_ms: float
    ) -> dict[str, int]:
        """Return the revisions of the endpoints that answer in time, and have the marker."""
        found: dict[str, int] = {}
        until_ms = self._runtime.monotonic_ms() + self._timeout_ms

        async def ask(endpoint: str) -> None:
            with suppress(Unavailable, InvalidRequest, TimeoutError):
                async with (
                    asyncio.timeout(patience_ms / 1000),
                    self._channels.use(endpoint) as channel,
                ):
                    if await self._is_ready(channel, until_ms):
                        await self._ensure_login(channel, until_ms)
                        reply = await self._send(
                            channel, RANGE, pb.RangeRequest(key=marker.key), until_ms
                        )
                        if reply.kvs and marker.is_ours(reply.kvs[0].value):
                            found[endpoint] = reply.header.revision

        await together(ask, endpoints)
        return dict(sorted(found.items()))

    async def stream[Reply: Message](
        self, method: Method[Reply], requests: AsyncIterator[Message]
    ) -> AsyncGenerator[Reply]:
        """Open a stream and yield what arrives. Raises: Unavailable, InvalidRequest: it has ended."""
        until_ms = self._runtime.monotonic_ms() + self._timeout_ms
        async with self._connected(until_ms) as channel:
            await self._prepare(channel, until_ms)
            with self._translating(channel, method):
                call = self._open_stream(channel.grpc, method, requests, _headers(channel))
                try:
                    async for reply in call:
                        yield reply
                finally:
                    call.cancel()

    async def close(self) -> None:
        """Close all channels; calls under way fail."""
        await self._channels.close()

    async def _call[Reply: Message](
        self, method: Method[Reply], request: Message
    ) -> tuple[str, Reply]:
        """Return the endpoint that answered, and its reply."""
        until_ms = self._runtime.monotonic_ms() + self._timeout_ms
        while True:
            try:
                async with self._connected(until_ms) as channel:
                    await self._prepare(channel, until_ms)
                    reply = await self._send(channel, method, request, until_ms)
                    if isinstance(reply, pb.RangeResponse | pb.TxnResponse):
                        self._revision = max(self._revision, reply.header.revision)
                    return channel.endpoint, reply
            except Unavailable:
                # A try with almost no time left would replace this error with a timeout.
                if self._left_ms(until_ms) <= 2 * ROUND_PAUSE_MS:
                    raise
            await self._runtime.sleep_ms(ROUND_PAUSE_MS)

    @asynccontextmanager
    async def _connected(self, until_ms: float) -> AsyncIterator[EtcdChannel]:
        """Yield the current endpoint's channel, or the next one that can be connected in time."""
        while True:
            for _ in self.endpoints:
                async with self._channels.use(self.endpoints[self._current]) as channel:
                    if await self._is_ready(channel, until_ms):
                        yield channel
                        return
                self._turn(channel.endpoint)
            if self._left_ms(until_ms) <= ROUND_PAUSE_MS:
                raise await self._unreachable()
            await self._runtime.sleep_ms(ROUND_PAUSE_MS)

    async def _is_ready(self, channel: EtcdChannel, until_ms: float) -> bool:
        give_up_ms = until_ms - self._left_ms(until_ms) * (1 - 1 / len(self.endpoints))
        while True:
            self._channels.check_open()
            state = channel.grpc.get_state(try_to_connect=True)
            if state is grpc.ChannelConnectivity.READY:
                return True
            # gRPC connects again only on demand, so every new connection passes through here.
            channel.is_verified = False
            if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                channel.has_failed = True
                return False
            if self._runtime.monotonic_ms() >= give_up_ms:
                return False
            await self._runtime.sleep_ms(CONNECT_POLL_MS)

    async def _unreachable(self) -> Unavailable:
        """The error when no endpoint could be connected; a read that fails at once tells why."""
        try:
            async with self._channels.use(self.endpoints[self._current]) as channel:
                request = pb.RangeRequest(key=b"\0")
                await self._unary(channel.grpc, RANGE, request, (), WHY_TIMEOUT_MS)
            why = "it answers again"
        except grpc.aio.AioRpcError as error:
            why = error.details() or error.code().name
        return Unavailable(
            f"no etcd endpoint could be reached within {self._timeout_ms} ms "
            f"({', '.join(self.endpoints)}); nothing was sent; the last one said: {why}"
        )

    async def _prepare(self, channel: EtcdChannel, until_ms: float) -> None:
        """Log in and verify the node, unless that is done. Raises: Unavailable, InvalidRequest."""
        await self._ensure_login(channel, until_ms)
        is_trusted = channel.is_verified and channel.endpoint not in self._outvoted
        if self.marker is not None and not is_trusted:
            await self._verify(channel, self.marker, until_ms)

    async def _ensure_login(self, channel: EtcdChannel, until_ms: float) -> None:
        if self._login is not None and channel.token is None:
            async with channel.logging_in:
                if channel.token is None:
                    channel.token = await self._log_in(channel, self._login, until_ms)

    async def _log_in(self, channel: EtcdChannel, login: EtcdLogin, until_ms: float) -> str:
        request = pb.AuthenticateRequest(name=login.user, password=login.password)
        timeout_ms, token = self._share(AUTHENTICATE, until_ms), ""
        with self._translating(channel, AUTHENTICATE):
            try:
                reply = await self._unary(
                    channel.grpc, AUTHENTICATE, request, [REQUIRE_LEADER], timeout_ms
                )
                token = reply.token
            except grpc.aio.AioRpcError as error:
                if not has_no_logins(error):
                    raise
        if not token and not self.ignores_login:
            _log.warning(
                "etcd at %s: authentication is not enabled, so user %s will log in once it is",
                channel.endpoint, login.user,
            )  # fmt: skip
        self.ignores_login = not token
        return token

    async def _verify(self, channel: EtcdChannel, marker: Marker, until_ms: float) -> None:
        endpoint, known = channel.endpoint, self._revision
        reply = await self._send(channel, RANGE, pb.RangeRequest(key=marker.key), until_ms)
        is_ours = bool(reply.kvs) and marker.is_ours(reply.kvs[0].value)
        if is_ours and (reply.header.revision < known or endpoint in self._outvoted):
            await self.compare()
        if is_ours and endpoint not in self._outvoted:
            channel.is_verified = True
            self.strangers.pop(endpoint, None)
            return
        if endpoint not in self.strangers:
            self.strangers[endpoint] = (
                f"etcd at {endpoint} does not hold this store, and is skipped: it has lost its data "
                "or belongs to another cluster; compare the endpoints with `etcdctl member list`"
            )
            _log.warning("%s", self.strangers[endpoint])
        channel.has_failed = True
        self._turn(endpoint)
        raise Unavailable(self.strangers[endpoint])

    async def _send[Reply: Message](
        self, channel: EtcdChannel, method: Method[Reply], request: Message, until_ms: float
    ) -> Reply:
        with self._translating(channel, method):
            timeout_ms = self._share(method, until_ms)
            reply = await self._unary(channel.grpc, method, request, _headers(channel), timeout_ms)
        channel.has_failed = False
        return reply

    @contextmanager
    def _translating[Reply: Message](
        self, channel: EtcdChannel, method: Method[Reply]
    ) -> Iterator[None]:
        """Turn the failure of a request into one of our errors, and prepare for the next try."""
        self._channels.check_open()
        token, endpoint = channel.token, channel.endpoint
        try:
            yield
        except grpc.aio.AioRpcError as error:
            may_log_in = self._login is not None and method.path != AUTHENTICATE.path
            if may_log_in and needs_login(error, had_token=bool(token)):
                # Another call may have logged in meanwhile.
                if channel.token == token:
                    channel.token = None
                raise Unavailable(f"etcd at {endpoint}: {error.details()}; try again") from error
            if is_node_failure(error):
                channel.has_failed, channel.is_verified = True, False
            self._turn(endpoint)
            raise map_error(error, endpoint, repeatable=method.repeatable) from error
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if not self._channels.is_closed or (task is not None and task.cancelling()):
                raise
            raise self._cut_by_close(method) from None

    async def _unary[Reply: Message](
        self,
        channel: grpc.aio.Channel,
        method: Method[Reply],
        request: Message,
        metadata: Sequence[tuple[str, str]],
        timeout_ms: float,
    ) -> Reply:
        timeout_s = max(timeout_ms, 1) / 1000
        if not method.stream:
            unary: Any = channel.unary_unary(
                method.path, request_serializer=_encode, response_deserializer=method.decode
            )
            only: Reply = await keep_after_fork(
                unary(request, metadata=metadata, timeout=timeout_s)
            )
            return only
        call = self._open_stream(channel, method, [request], metadata, timeout_s)
        try:
            async for reply in call:
                answer: Reply = reply
                return answer
        finally:
            call.cancel()
        raise Unavailable(f"etcd ended {method.path} without an answer; try again")

    def _open_stream[Reply: Message](
        self,
        channel: grpc.aio.Channel,
        method: Method[Reply],
        requests: Any,  # noqa: ANN401  grpc takes iterables of both kinds
        metadata: Sequence[tuple[str, str]],
        timeout_s: float | None = None,
    ) -> Any:  # noqa: ANN401  grpc's call classes are not typed alike
        streaming: Any = channel.stream_stream(
            method.path, request_serializer=_encode, response_deserializer=method.decode
        )
        return keep_after_fork(streaming(requests, metadata=metadata, timeout=timeout_s))

    def _turn(self, endpoint: str) -> None:
        """Go on to the next endpoint, unless another call has done so."""
        if self.endpoints[self._current] == endpoint:
            self._current = (self._current + 1) % len(self.endpoints)

    def _share[Reply: Message](self, method: Method[Reply], until_ms: float) -> float:
        """How long one try may take: one that can be repeated elsewhere leaves time for that."""
        left_ms = self._left_ms(until_ms)
        if method.repeatable and len(self.endpoints) > 1:
            return min(left_ms, self._timeout_ms / 2)
        return left_ms

    def _left_ms(self, until_ms: float) -> float:
        return until_ms - self._runtime.monotonic_ms()

    def _cut_by_close[Reply: Message](self, method: Method[Reply]) -> Closed | OutcomeUnknown:
        if method.repeatable:
            return Closed("the metadata store was closed during the call; open a new one")
        return OutcomeUnknown("the metadata store was closed during the write; read the key again")


def _headers(channel: EtcdChannel) -> Sequence[tuple[str, str]]:
    return (REQUIRE_LEADER, ("token", channel.token)) if channel.token else (REQUIRE_LEADER,)


def _with_port(endpoint: str) -> str:
    host, colon, port = endpoint.rpartition(":")
    if not colon or endpoint.endswith("]"):
        return f"{endpoint}:2379"
    if not host or not port.isdecimal() or "/" in endpoint:
        raise InvalidRequest(f"etcd endpoint {endpoint!r} is not host:port")
    return endpoint


def _encode(message: Message) -> bytes:
    return message.SerializeToString()
