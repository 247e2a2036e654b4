"""A whole streaming service inside a program, which needs no server, port or extra package."""

import logging
import math
import os
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Self

from woodpecker.base.runtime.forks import refuse_after_fork
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import Closed, Conflict, InvalidRequest, Unavailable
from woodpecker.log.client import Client
from woodpecker.log.rules.costs import is_billed
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.core.cluster.hosting import Terms
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata import sole_service
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.streaming.sharing import Party, PartyDialer, socket_of
from woodpecker.streaming.transport.local_client import LocalDialer
from woodpecker.streaming.transport.local_server import LocalServer
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.services import Services

if TYPE_CHECKING:
    from woodpecker.kafka.local_port import LocalPort

NAME = sole_service.NAME
PCHANNELS = 1
# With a single process the timeouts can be short: it leads again within 3 s of a crash.
SETTINGS = replace(
    DEFAULTS, first_pchannels=PCHANNELS, expected_nodes=1, beat_ms=1_000, session_ttl_ms=3_000
)
# For stores in which each heartbeat is a request that costs money.
BUCKET_SETTINGS = replace(SETTINGS, beat_ms=10_000, session_ttl_ms=30_000)
NOT_RUNNING = "this service is not running: start it using `with` (`async with` for asyncio)"
FORKED = (
    "this Standalone was entered before the process forked: open the store and enter a Standalone "
    "in each worker after its start, and they will share one service"
)
# A killed host's files and ports are closed one by one, so its successor may find some still open.
DYING_MS, DYING_LOOK_MS = 500.0, 25.0

_log = logging.getLogger("woodpecker.streaming")


def settings_for(store: Client) -> StreamSettings:
    """Settings of a service of one process on this store."""
    return BUCKET_SETTINGS if is_billed(store.environment.catalog.store.url) else SETTINGS


class Standalone:
    """A streaming service that runs in your program, on one store. Use it in ``async with``.

        async with wp.connect("file:///dir") as store, Standalone(store) as service:
            async with service.connect() as client:
                channel = await client.create_channel("orders", exist_ok=True)

    The ``Standalone`` objects of one store share a service, if their processes have the same
    machine and user. One of them is its host, and the others reach it through a Unix socket. When
    the host leaves or dies, another takes over, and all clients continue.

    Entering raises ``Conflict`` while a server or another machine runs the store's service. A
    cluster can later take over the store, and a ``Standalone`` can take over from a cluster.
    """

    def __init__(
        self, store: Client, *, mode: str | None = None, kafka_port: int | None = None
    ) -> None:
        """Prepare the service, which starts when you enter ``async with``.

        If the service is already running, entering raises ``InvalidRequest`` for an option that
        differs from the host's. None agrees with any value, and ``kafka_port=0`` with any port.

        Args:
            store: An open client of the store. You remain responsible for closing it.
            mode: The mode of the logs that the service creates. None uses the store's default.
            kafka_port: Also serve Kafka clients on this port of 127.0.0.1, or on any free port if
                it is 0. Consumer groups get their first assignment without the usual wait for more
                members. Entering raises ``Unavailable`` if the port is in use. The next host
                opens the same port.
        Raises:
            InvalidRequest: ``kafka_port`` is invalid, or the ``kafka`` extra is not installed.
        """
        if isinstance(store, str):
            raise InvalidRequest(
                "Standalone needs a client, not a URL: open it with wp.connect(url)"
            )
        self._store = store
        self._own = Terms(mode=mode, kafka_port=kafka_port)
        self._network: MemoryNetwork | None = None
        self._party: Party | None = None
        self._member: Member | None = None
        self._hosted = AsyncExitStack()
        self._kafka = None if kafka_port is None else _local_port(kafka_port)
        self._why_closed = NOT_RUNNING

    @property
    def address(self) -> str:
        """The address for ``woodpecker.streaming.connect`` in other processes of this user.

        It has the form ``unix:PATH``, and stays valid when the host changes.

        Raises:
            InvalidRequest: The service is not shared, for example because the store is in memory.
            Closed: The service has not started.
        """
        self.require_running()
        if self._party is None:
            raise InvalidRequest(
                f"the service of {self._store.environment.url} has no socket: use its connect(), "
                "or a store in a directory"
            )
        return self._party.address

    @property
    def host_pid(self) -> int | None:
        """The id of the process that runs the service, or None while another is taking over.

        Raises:
            Closed: The service has not started.
        """
        self.require_running()
        return os.getpid() if self._party is None else self._party.host_pid

    @property
    def bootstrap_servers(self) -> str:
        """The address for Kafka clients, such as ``127.0.0.1:9092``.

        Raises:
            InvalidRequest: The service has no ``kafka_port``.
            Closed: The service has not started.
        """
        if self._party is not None and (number := self._party.terms.kafka_port):
            return f"127.0.0.1:{number}"
        port = self.local_port()
        self.require_running()
        return port.address

    def local_port(self) -> LocalPort:
        """Internal: return the Kafka port, for the test broker."""
        if self._kafka is None:
            raise InvalidRequest("this service has no Kafka port: pass kafka_port=0 to Standalone")
        return self._kafka

    def services(self) -> Services:
        """Internal: return what this host serves, for the test broker's socket."""
        assert self._member is not None
        return self._member.services

    def connect(self, *, timeout_s: float = TIMEOUT_S, name: str = "") -> StreamingClient:
        """Return a client of this service, to use in ``async with``.

        Close the client before you leave the service. ``timeout_s`` and ``name`` work as in
        ``woodpecker.streaming.connect``, except that an omitted ``name`` stays empty instead of
        identifying the program, process and host.
        """
        network = self.require_running()
        dialer: Dialer = network.dialer(name or "client")
        if self._party is not None:
            dialer = PartyDialer(self._party, dialer, LocalDialer(network.runtime))
        return StreamingClient(
            dialer, [self._address], timeout_s=timeout_s, name=name, runtime=network.runtime
        )

    def on_fork(self) -> None:
        """Internal: make a forked child's copy refuse all use, and leave the service alone."""
        self._network, self._party, self._why_closed = None, None, FORKED

    async def __aenter__(self) -> Self:
        env = self._store.environment
        if env.read_only:
            raise InvalidRequest(f"{env.url} is open read-only, but a Standalone writes to it")
        self._network = MemoryNetwork(env.runtime)
        own = replace(self._own, pid=os.getpid())
        refuse_after_fork(self)
        try:
            self._party = self._meet(own)
            await (self._host(own, None) if self._party is None else self._party.enter())
        except BaseException:
            await self.__aexit__()
            self._network = self._party = None
            raise
        return self

    async def __aexit__(self, *exc: object) -> None:
        if self._network is None:
            return
        async with AsyncExitStack() as ending:
            if self._party is not None:
                ending.callback(self._party.leave)
            ending.push_async_callback(self._hosted.aclose)
            if self._party is not None:
                await self._party.stop()

    @property
    def _address(self) -> str:
        return NAME if self._party is None else self._party.address

    def require_running(self) -> MemoryNetwork:
        """Internal: return the network of this process's clients. Raises: Closed."""
        if self._network is None:
            raise Closed(self._why_closed)
        return self._network

    def _meet(self, own: Terms) -> Party | None:
        env = self._store.environment
        try:
            path = socket_of(env)
            return None if path is None else Party(env, path, own, self._host)
        except OSError as error:
            # One process needs no socket, so another user must not be able to keep it from running.
            _log.warning("other processes cannot share the service of %s: %s", env.url, error)
            return None

    async def _host(self, terms: Terms, before: Terms | None) -> None:
        """Start the service in this process. After an error, nothing of it is left."""
        env, network, address = self._store.environment, self.require_running(), self._address
        roles = Roles(coordinator=True, node=NAME, mode=terms.mode)
        settings = settings_for(self._store)
        member = Member(
            self._store, network.dialer(NAME), roles, address=address, settings=settings
        )
        self._member, server, is_successor = member, None, before is not None
        async with AsyncExitStack() as parts:
            parts.push_async_callback(network.serve(address, member.services).close)
            if self._party is not None:
                server = LocalServer(env.runtime, self._party.listen(), member.services, env.levels)
                parts.push_async_callback(server.close)
            parts.push_async_callback(member.stop)
            if terms.kafka_port is not None:
                self._kafka = self._kafka or _local_port(terms.kafka_port)
                parts.push_async_callback(self._kafka.close)
            scope = await parts.enter_async_context(Scope(env.runtime))
            # A port that is in use should fail before the service has touched the store.
            is_listening = await self._listen_for_kafka(terms, is_successor=is_successor)
            await self._insist(member.start, Conflict, DYING_MS if is_successor else 0)
            if is_listening:
                await self._serve_kafka(member)
            elif terms.kafka_port:
                scope.loop(partial(self._wait_for_kafka_port, member, terms), "wait for kafka_port")
            if server is not None:
                server.start()
            self._hosted.push_async_callback(parts.pop_all().aclose)

    async def _listen_for_kafka(self, terms: Terms, *, is_successor: bool) -> bool:
        """Return whether the port is bound. A successor serves native clients even without it."""
        if terms.kafka_port is None:
            return False
        try:
            bind = partial(self._bind, terms.kafka_port)
            await self._insist(bind, Unavailable, DYING_MS if is_successor else 0)
        except Unavailable as error:
            if not is_successor:
                raise
            _log.warning("Kafka clients must wait until their port is free: %s", error)
            return False
        if self._party is not None:
            self._party.announce(replace(terms, kafka_port=self.local_port().port))
        return True

    async def _bind(self, number: int) -> None:
        port = self.local_port()
        await port.close()
        await port.listen(self.connect(name="kafka"), number)

    async def _serve_kafka(self, member: Member) -> None:
        env = self._store.environment
        await self.local_port().serve(member, StreamRecords(env.catalog.store, env.runtime))

    async def _wait_for_kafka_port(self, member: Member, terms: Terms) -> None:
        await self._insist(partial(self._bind, terms.kafka_port or 0), Unavailable, math.inf)
        await self._serve_kafka(member)

    async def _insist(
        self, attempt: Callable[[], Awaitable[None]], passing: type[Exception], most_ms: float
    ) -> None:
        """Repeat an attempt while it raises ``passing``, for at most this long."""
        runtime = self._store.environment.runtime
        began_ms = runtime.monotonic_ms()
        while True:
            try:
                return await attempt()
            except passing:
                if (waited_ms := runtime.monotonic_ms() - began_ms) >= most_ms:
                    raise
            await runtime.sleep_ms(DYING_LOOK_MS if waited_ms < DYING_MS else DYING_MS)


def _local_port(number: int) -> LocalPort:
    from woodpecker.kafka import local_port  # noqa: PLC0415  few programs need all of Kafka

    return local_port.LocalPort(number)
