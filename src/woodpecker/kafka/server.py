"""Listens for Kafka clients, and parses the listener addresses given with ``--kafka``."""

import asyncio
import functools
import logging
import ssl
from collections import Counter
from collections.abc import Callable, Sequence, Sized
from dataclasses import replace
from operator import attrgetter

from woodpecker.base.host.machine import open_files_limit
from woodpecker.base.host.sockets import reset
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.api.login import SeenTopics
from woodpecker.kafka.api.produce import ProduceHandler
from woodpecker.kafka.connection.acceptor import Acceptor
from woodpecker.kafka.connection.connection import (
    LINGER_S,
    Answer,
    AtOnce,
    KafkaConnection,
    Producing,
    Shared,
)
from woodpecker.kafka.connection.connection_limit import connection_limit
from woodpecker.kafka.connection.producer_watch import SAMPLE_MS, ProducerWatch
from woodpecker.kafka.connection.request_shares import RequestShares
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.connection.stalled_producers import StalledProducers, may_matter
from woodpecker.kafka.connection.tls_stream import QUEUED_MOST, Handshakes, TlsStream
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.dispatch import answer, answer_at_once
from woodpecker.kafka.group_coordinator.share_session import ShareSessions

CLOSE_WAIT_MS = 2_000.0
# This is Kafka's connections.max.idle.ms. Java's clients close their side a minute earlier.
IDLE_MS = 600_000
IDLE_CHECK_MS = 5_000
HEALTH_CHECK_MS = 250
STALL_CHECK_MS = 500
# Looking at a connection takes this long. So that it takes at most a hundredth of the time, the
# rounds of a server with very many connections are further apart.
LOOK_US, LOOK_SHARE, LOOKS_AT_ONCE = 5, 0.01, 200

_HAS_PRODUCED = attrgetter("has_produced")
_log = logging.getLogger("woodpecker.kafka")


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    """Describes an address to listen on.

    Attributes:
        name: Clients that connect here get the addresses of the brokers' listeners of this name.
        told: The advertised address as (host, port), if it differs from the one listened on.
    """

    host: str
    port: int
    name: str = ""
    told: tuple[str, int] | None = None


def parse_listener(text: str) -> Listener:
    """Parse ``[NAME@]HOST:PORT[=HOST:PORT]``. Raises: InvalidRequest."""
    if text == "off":
        raise InvalidRequest("--kafka off cannot be combined with another --kafka: remove one")
    name, _, rest = text.rpartition("@")
    listened, equals, told = rest.partition("=")
    host, port = _parse_address(listened, text)
    if not equals:
        return Listener(name=name, host=host, port=port)
    told_host, told_port = _parse_address(told, text)
    if told_port == 0:
        raise _no_address(text)
    return Listener(name=name, host=host, port=port, told=(told_host, told_port))


def _parse_address(address: str, text: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not (port.isascii() and port.isdigit()) or int(port) > 65535:
        raise _no_address(text)
    return host, int(port)


def _no_address(text: str) -> InvalidRequest:
    return InvalidRequest(
        f"--kafka {text} is not an address: give HOST:PORT, off, or HOST:PORT=ADVERTISED_ADDRESS such as "
        "0.0.0.0:9092=localhost:9092"
    )


class KafkaServer:
    """Accepts Kafka clients on one event loop. Call ``listen``, ``serve`` and then ``close``."""

    def __init__(self, runtime: Runtime, *, tls: ssl.SSLContext | None = None) -> None:
        self._runtime = runtime
        self._tls = tls
        self._acceptor = Acceptor(runtime, self._accept, self._why_full, self._is_behind)
        self._handshakes = Handshakes(Scheduler())
        self._connections: dict[KafkaConnection, None] = {}
        self._share_sessions = ShareSessions()
        self._identified: Sized = ()
        self._resuming = Counter[tuple[str, ...]]()
        self._unwatch: Callable[[], None] = lambda: None
        self._scope = Scope(runtime)
        self._has_served = False

    async def listen(self, listeners: Sequence[Listener]) -> list[Listener]:
        """Bind the addresses without serving yet, and return the listeners with their real ports.

        Clients that connect now wait until ``serve`` is called.

        Raises:
            Unavailable: An address is in use or does not belong to this machine.
        """
        bound = []
        for listener in listeners:
            owns_port = (
                listener.port
                and [configured.port for configured in listeners].count(listener.port) == 1
            )
            try:
                if listener.host == "::" and owns_port:
                    port = await self._bind_both_families(listener)
                else:
                    port = await self._acceptor.bind(listener.name, listener.host, listener.port)
            except OSError as error:
                raise Unavailable(
                    f"cannot listen for Kafka on {listener.host}:{listener.port}: {error.strerror}; "
                    "choose another --kafka HOST:PORT, or --kafka off"
                ) from error
            bound.append(replace(listener, port=port))
        return bound

    async def _bind_both_families(self, listener: Listener) -> int:
        """Like the other ports, "::" takes IPv4 too, unless another program has that port."""
        try:
            return await self._acceptor.bind(listener.name, None, listener.port)
        except OSError as error:
            port = await self._acceptor.bind(listener.name, listener.host, listener.port)
            _log.warning("Kafka's port %d serves only IPv6: %s", port, error.strerror)
            return port

    async def serve(self, context: RequestContext) -> None:
        """Start accepting connections and answering requests."""
        self._context, self._handshakes = context, Handshakes(context.scheduler)
        self._share_sessions, self._identified = context.share_sessions, context.identified
        self._resuming = context.resuming
        self._shared = Shared(
            runtime=self._runtime,
            handlers_for=self._handlers_for,
            refuses_clients=context.has_stepped_aside,
            budget=RequestShares(
                context.memory,
                lambda: context.partitions.borrowed_bytes,
                lambda: context.partitions.writes_objects,
            ),
            limit_log=context.limit_log,
            connections=self._connections,
            scheduler=context.scheduler,
        )
        self._limit = connection_limit(
            context.memory.limit_bytes, open_files_limit(), has_tls=self._tls is not None
        )
        self._unwatch = context.authorizer.watch(self._recheck_permissions)
        self._has_served = True
        self._scope.loop(self._close_idle, "close idle Kafka connections")
        self._scope.loop(self._watch_producers, "watch Kafka producers")
        self._scope.loop(self._turn_away, "turn Kafka clients away")
        self._acceptor.start(context.scheduler)

    def connect(self, listener: str) -> KafkaConnection:
        """Return the protocol for a new connection, to which the caller attaches a transport."""
        return KafkaConnection(self._shared, listener)

    def _accept(self, listener: str) -> asyncio.BufferedProtocol:
        if self._tls is None:
            return self.connect(listener)
        connect = functools.partial(self.connect, listener)
        return TlsStream(self._tls, connect, self._shared.received, self._handshakes)

    def _why_full(self, unattached: int) -> str:
        count = self.connections + self.handshakes + unattached
        return self._limit.reason if count >= self._limit.most else ""

    def _is_behind(self, unattached: int) -> bool:
        return self._tls is not None and self._handshakes.queued + unattached >= QUEUED_MOST

    def _handlers_for(self, session: KafkaConnectionState) -> tuple[Answer, AtOnce, Producing]:
        context = replace(self._context, session=session)
        context = replace(context, topics=SeenTopics(context))
        at_once = functools.partial(answer_at_once, context)
        return functools.partial(answer, context), at_once, ProduceHandler(context)

    async def _close_idle(self) -> None:
        """Close idle connections. TCP keepalive misses a vanished client behind a proxy.

        Counting rounds instead of reading a clock keeps that cost out of each request.
        """
        now_ms = self._runtime.monotonic_ms
        passed_ms, stalls = 0, StalledProducers(now_ms())
        while True:
            pause_ms = max(STALL_CHECK_MS, int(self.connections * LOOK_US / LOOK_SHARE / 1000))
            await self._runtime.sleep_ms(pause_ms)
            passed_ms += pause_ms
            since_ms = self._context.since_departure_ms()
            if passed_ms < IDLE_CHECK_MS and not stalls.are_likely(now_ms(), since_ms):
                continue
            # A client may have sent a request while the others were looked at.
            idle_ms = {idle: idle.count_idle(0) for idle in await self._look_after_all(passed_ms)}
            stalled, ordinary = stalls.to_close(idle_ms, now_ms(), since_ms)
            for connection in stalled:
                connection.abort()
            for connection in ordinary:
                brokers = await self._context.brokers.all(connection.session.listener)
                # The client may have sent a request in the meantime.
                if len(brokers) > 1 and connection.count_idle(0):
                    connection.abort()
            passed_ms = 0

    async def _look_after_all(self, passed_ms: int) -> list[KafkaConnection]:
        """Close the idle connections, and return those that may belong to a stalled producer."""
        connections, suspects = list(self._connections), []
        for begin in range(0, len(connections), LOOKS_AT_ONCE):
            some = connections[begin : begin + LOOKS_AT_ONCE]
            if begin:
                await self._context.scheduler.turn(Kind.BACKGROUND, LOOK_US * len(some))
            for connection in filter(self._connections.__contains__, some):
                connection.look_after()
                if connection.count_idle(passed_ms) > IDLE_MS:
                    connection.abort()
                elif may_matter(connection.session):
                    suspects.append(connection)
        return [suspect for suspect in suspects if suspect in self._connections]

    async def _turn_away(self) -> None:
        """Disconnect all clients while this member has stepped aside.

        They would keep asking it for leaders and coordinators, which it may not know or reach. All
        clients try again if a connection is refused, but franz-go fails its messages if one is
        accepted and then closed.
        """
        while True:
            await self._runtime.sleep_ms(HEALTH_CHECK_MS)
            if self._context.has_stepped_aside():
                self._acceptor.refuse()
                await self._disconnect_all()
            else:
                self._acceptor.resume()

    async def _watch_producers(self) -> None:
        watch = ProducerWatch()
        while True:
            await self._runtime.sleep_ms(SAMPLE_MS)
            self._context.report_producers(watch.look(filter(_HAS_PRODUCED, self._connections)))

    def _recheck_permissions(self) -> None:
        """Close the connections that have lost their credential, or now need one.

        A client that has not been admitted yet is left alone, because it may be logging in.
        """
        authorizer = self._context.authorizer
        for connection in list(self._connections):
            session = connection.session
            if session.principal is None:
                is_valid = authorizer.is_open or not session.was_admitted
            else:
                is_valid = authorizer.is_current(session.principal)
            if not (is_valid or session.is_changing_passwords):
                connection.close()

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    @property
    def handshakes(self) -> int:
        """The number of further connections, whose handshakes of TLS have not finished."""
        return len(self._handshakes.unfinished)

    @property
    def arrivals(self) -> int:
        """The number of new connections that wait to be admitted."""
        return len(self._acceptor.arrivals)

    @property
    def share_sessions(self) -> int:
        """The number of members of share groups that have a session here."""
        return len(self._share_sessions)

    @property
    def cached_ids(self) -> int:
        """The number of topics whose ids are cached."""
        return len(self._identified)

    @property
    def resuming(self) -> int:
        """The number of Metadata requests that are being spread out after a move."""
        return self._resuming.total()

    async def dismiss_clients(self) -> None:
        """Stop listening, answer the requests that have begun, and close all connections."""
        await self._scope.close()
        await self._acceptor.close()
        await self._disconnect_all()

    async def close(self) -> None:
        """Dismiss all clients, and end the work that they have left running."""
        self._unwatch()
        await self.dismiss_clients()
        self._handshakes.thread.stop()
        if self._has_served:
            # Heartbeats leave this work running when it takes too long for them.
            await self._context.topic_matcher.close()
            await self._context.share_states.close()

    async def _disconnect_all(self) -> None:
        for stream in list(self._handshakes.unfinished):
            reset(stream)
        handlers = [connection.handler for connection in self._connections]
        for connection in list(self._connections):
            connection.dismiss()
        await self._wait_for_connections(CLOSE_WAIT_MS)
        for connection in list(self._connections):
            connection.stop_answering()
        await self._wait_for_connections(LINGER_S * 1000)
        for connection in list(self._connections):
            # This client is not reading, so a graceful close would not finish.
            connection.abort()
        await cancel_and_wait(*handlers)

    async def _wait_for_connections(self, most_ms: float) -> None:
        until_ms = self._runtime.monotonic_ms() + most_ms
        while self._connections and self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(10)
