"""A whole streaming service inside this process, which needs no server, port or extra package."""

from dataclasses import replace
from typing import TYPE_CHECKING, Self

from woodpecker.errors import Closed, InvalidRequest
from woodpecker.log.client import Client
from woodpecker.log.rules.costs import is_billed
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata import sole_service
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.streaming.transport.memory import MemoryNetwork, MemoryServer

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


def settings_for(store: Client) -> StreamSettings:
    """Settings of a service of one process on this store."""
    return BUCKET_SETTINGS if is_billed(store.environment.catalog.store.url) else SETTINGS


class Standalone:
    """A streaming service that runs in this process, on one store. Use it in ``async with``.

        async with wp.connect("file:///dir") as store, Standalone(store) as service:
            async with service.connect() as client:
                channel = await client.create_channel("orders", exist_ok=True)

    A store has one service at a time, so entering raises ``Conflict`` while another is running.
    After that one has stopped or crashed, the next continues where it left off. A cluster can later
    take over the store, and a ``Standalone`` can take over from a cluster.
    """

    def __init__(
        self, store: Client, *, mode: str | None = None, kafka_port: int | None = None
    ) -> None:
        """Prepare the service, which starts when you enter ``async with``.

        Args:
            store: An open client of the store. You remain responsible for closing it.
            mode: The mode of the logs that the service creates. None uses the store's default.
            kafka_port: Also serve Kafka clients on this port of 127.0.0.1, or on any free port if
                it is 0. Consumer groups get their first assignment without the usual wait for more
                members. Entering raises ``Unavailable`` if the port is in use.
        Raises:
            InvalidRequest: ``kafka_port`` is invalid, or the ``kafka`` extra is not installed.
        """
        if isinstance(store, str):
            raise InvalidRequest(
                "Standalone needs a client, not a URL: open it with wp.connect(url)"
            )
        self._store = store
        self._mode = mode
        self._network: MemoryNetwork | None = None
        self._server: MemoryServer | None = None
        self._member: Member | None = None
        self._kafka: LocalPort | None = None
        if kafka_port is not None:
            from woodpecker.kafka import local_port  # noqa: PLC0415  few programs need all of Kafka

            self._kafka = local_port.LocalPort(kafka_port)

    @property
    def bootstrap_servers(self) -> str:
        """The address for Kafka clients, such as ``127.0.0.1:9092``.

        Raises:
            InvalidRequest: The service has no ``kafka_port``.
            Closed: The service has not started.
        """
        port = self.local_port()
        if self._network is None:
            raise Closed(NOT_RUNNING)
        return port.address

    def local_port(self) -> LocalPort:
        """Internal: return the Kafka port, for the test broker."""
        if self._kafka is None:
            raise InvalidRequest("this service has no Kafka port: pass kafka_port=0 to Standalone")
        return self._kafka

    def connect(self, *, timeout_s: float = TIMEOUT_S, name: str = "") -> StreamingClient:
        """Return a client of this service, to use in ``async with``.

        Close the client before the service stops. ``timeout_s`` and ``name`` work as in
        ``woodpecker.streaming.connect``, except that an omitted ``name`` stays empty instead of
        identifying the program, process and host.
        """
        if self._network is None:
            raise Closed(NOT_RUNNING)
        return StreamingClient(
            self._network.dialer(name or "client"),
            [NAME],
            timeout_s=timeout_s,
            name=name,
            runtime=self._network.runtime,
        )

    async def __aenter__(self) -> Self:
        env = self._store.environment
        self._network = network = MemoryNetwork(env.runtime)
        settings = settings_for(self._store)
        roles = Roles(coordinator=True, node=NAME, mode=self._mode)
        self._member = member = Member(
            self._store, network.dialer(NAME), roles, address=NAME, settings=settings
        )
        self._server = network.serve(NAME, member.services)
        try:
            # A port that is in use should fail before the service has touched the store.
            if self._kafka is not None:
                await self._kafka.listen(self.connect(name="kafka"))
            await member.start()
            if self._kafka is not None:
                await self._kafka.serve(member, StreamRecords(env.catalog.store, env.runtime))
        except BaseException:
            await self.__aexit__()
            self._network = None
            raise
        return self

    async def __aexit__(self, *exc: object) -> None:
        assert self._member is not None
        assert self._server is not None
        try:
            if self._kafka is not None:
                await self._kafka.close()
        finally:
            await self._member.stop()
            await self._server.close()
