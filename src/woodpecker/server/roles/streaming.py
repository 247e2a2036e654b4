"""The streaming service's role in a process: a coordinator, a node serving channels, or both."""

import logging
import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from woodpecker.app.streaming import HOW_TO_GET_GRPC, access_of, make_dialer
from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.forks import import_grpc
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.security.credentials import Access, parse_address
from woodpecker.base.security.keyring import Keyring
from woodpecker.base.security.tls import warn_if_unlisted
from woodpecker.errors import Conflict, InvalidRequest, Unavailable
from woodpecker.kafka.backend.brokers import withdraw
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.rules.costs import is_billed
from woodpecker.observability.levels import Level, Levels
from woodpecker.observability.names import Gauge
from woodpecker.server import process
from woodpecker.server.buffers import keep_buffers
from woodpecker.server.console.login import UsersOnly
from woodpecker.server.http import Site
from woodpecker.server.memory import (
    lowered_settings,
    memory_of,
    pchannels_to_fit,
    share_with_transfers,
    streaming_within,
    window_within,
)
from woodpecker.server.named_metrics import NamedCollector
from woodpecker.server.page_names import WrongLogin, credential_in
from woodpecker.server.roles.existing_logs import unapplied_options
from woodpecker.server.roles.joining import Joining, host_id, refusing
from woodpecker.server.roles.streaming_pages import StreamCollector, status_of
from woodpecker.server.roles.streaming_settings import (
    ProcessSettings,
    alone_with,
    with_test_settings,
)
from woodpecker.server.roles.troubles import Troubles
from woodpecker.streaming.auth.authorizer import BEARER, GUARDED, Principal, token_of
from woodpecker.streaming.auth.verifier import TokenVerifier
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.coordinator.context import never
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.cluster.joining import Manner
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata.issuers import IssuerRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.meters.service import Meters
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.streaming.standalone import settings_for
from woodpecker.streaming.store_proof import ProvenDialer, of_other_stores
from woodpecker.streaming.transport.grpc_settings import GrpcSettings
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.nearby import NearbyDialer
from woodpecker.tables.schemas.registry import SchemaRegistry

if TYPE_CHECKING:
    from woodpecker.server.console.backend import View
    from woodpecker.streaming.transport.grpc_server import GrpcServer

_log = logging.getLogger("woodpecker.streaming")

CONSOLE_TIMEOUT_S = 10.0  # Short, because a person is waiting.


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The contents of the ready line. ``node`` is "" if the process is only a coordinator."""

    role: str
    node: str
    address: str
    http: str
    store: str
    pid: int
    kafka: str = ""  # The address for Kafka clients, or "" if they are not served.
    workers: int = 1
    http_tls: bool = False


class StreamingRole:
    """The ``Role`` that runs a ``Member`` of the streaming service and its gRPC server.

    It also gives the console and the Kafka role their connections to the service.

    Attributes:
        member: the running member, or None during startup.
    """

    def __init__(self, settings: ProcessSettings) -> None:
        self._settings = settings
        self._stream = settings.stream
        self._network: MemoryNetwork | None = None
        self._address = ""
        self._keyring = Keyring()
        self._ready: Ready | None = None
        self._metadata: MetadataStore | None = None
        self._far: NearbyDialer | None = None
        self._connections: Level | None = None
        self._meters: Meters | None = None
        self._troubles: Troubles | None = None
        self.member: Member | None = None

    async def start(self, process: process.Process[Any]) -> None:
        """Start the server and the member, and return once it takes part in the service.

        Raises: InvalidRequest: a setting or the store is invalid, or an address is in use.
        """
        settings, parts, runtime = self._settings, process.parts, process.runtime
        parts.push_async_callback(process.close_workers)
        network = self._network = MemoryNetwork(runtime)
        window_bytes = _window_of(settings)
        listening = await _make_server(settings.listen, runtime, settings.access, window_bytes)
        parts.push_async_callback(listening.close)
        store = await process.store()
        address = self._address = settings.advertise or listening.address
        # A single server has no peers, and its clients may know it by another name.
        if settings.stream is not None:
            warn_if_unlisted(settings.access, address)
        keyring = self._keyring = await keyring_of(process, settings.access)
        self._metadata = store.environment.catalog.store
        self._connections = Levels(process.observer).of(Gauge.GRPC_CONNECTIONS)
        dialer = self._far = self._dialer(address)
        parts.push_async_callback(dialer.close)
        if settings.stream is None:
            joining = Joining(store, dialer, host=host_id())
            await process.patiently(lambda: joining.check(Manner.ALONE))
        self._stream = await self._stream_settings(process)
        if settings.roles.coordinator:
            await _warn_of_unapplied(process, self._stream.pchannels, settings.roles.mode)
        member = Member(
            store,
            dialer,
            settings.roles,
            address=address,
            settings=self._stream,
            observer=process.observer,
            keyring=keyring,
            verifier=self._start_verifier(process, StreamRecords(self._metadata, runtime)),
            is_guarded=settings.is_exposed and not settings.allows_anonymous,
            refuses=refusing(address) if settings.roles.host or settings.stream is None else never,
            spent=process.observer.spent if is_billed(store.environment.url) else None,
        )
        parts.push_async_callback(network.serve(address, member.services).close)
        await listening.start(member.services, _direct_port(settings))
        parts.push_async_callback(member.stop)
        await process.patiently(member.start)
        if settings.kafka is None:
            await self.withdraw_from_kafka(process)
        if member.node is not None:
            self._attend(member.node, self._stream, process)
        self._follow_troubles(member, settings.roles.node or address, process)
        self.member = member
        process.shows_names, process.shared_secrets = self._shows_names, lambda: keyring.stored
        if member.authorizer.is_only_guarded and settings.worker == 1:
            _log.warning("%s", GUARDED)
        self._announce(process, store.environment.url, address)

    def _announce(self, process: process.Process[Any], url: str, address: str) -> None:
        settings = self._settings
        _log.info("%s serves %s at %s", process.base.title, url, address)
        self._ready = Ready(
            role=_role(settings.roles),
            node=settings.roles.node,
            address=address,
            http=process.http,
            http_tls=settings.http_tls,
            store=url,
            pid=os.getpid(),
            workers=settings.workers,
        )

    def _start_verifier(
        self, process: process.Process[Any], records: StreamRecords
    ) -> TokenVerifier | None:
        if not self._settings.oauth:
            return None
        verifier = TokenVerifier(
            self._settings.oauth, process.runtime, records=IssuerRecords(records, process.runtime)
        )
        verifier.start()
        process.parts.push_async_callback(verifier.close)
        return verifier

    def _attend(
        self, node: StreamingNode, stream: StreamSettings, process: process.Process[Any]
    ) -> None:
        """Start the tasks that keep the node's buffers, watch its name and measure its topics."""
        share_with_transfers(node.memory)
        process.new_scope().loop(
            partial(keep_buffers, node.memory, process.runtime), "keep buffers"
        )
        process.new_scope().background(self._watch(node, process), "watch the name")
        if process.http and stream.metrics_limit:
            env = self.environment("metrics")
            process.parts.push_async_callback(env.dialer.close)
            self._meters = Meters(node, env, stream)
            process.parts.push_async_callback(self._meters.close)

    def _follow_troubles(self, member: Member, name: str, process: process.Process[Any]) -> None:
        journal = process.journal
        self._troubles = Troubles(member, name, lambda: "" if journal is None else journal.fault)
        process.new_scope().loop(partial(self._troubles.run, process.runtime), "follow troubles")

    async def _stream_settings(self, process: process.Process[Any]) -> StreamSettings:
        """Return the settings that suit the store, with this worker's part of the memory."""
        settings = self._settings
        stream = settings.stream or alone_with(settings.chosen, settings_for(await process.store()))
        stream = with_test_settings(stream, os.environ)
        if settings.worker > 1:
            return stream  # Worker 1 has done the rest.
        stream = replace(stream, workers=settings.workers)
        pchannels = await queues_of(process, stream)
        available, has_journal = memory_of(stream), bool(settings.roles.host)
        fitted = streaming_within(stream, available, pchannels, has_journal=has_journal)
        for warning in lowered_settings(stream, fitted, available):
            _log.warning("%s", warning)
        return fitted

    @property
    def settings(self) -> ProcessSettings:
        """The settings with everything that was determined during startup."""
        return replace(self._settings, stream=self._stream)

    async def withdraw_from_kafka(self, process: process.Process[Any]) -> None:
        """Remove any Kafka addresses recorded under this node's name, as it serves none itself."""
        store = (await process.store()).environment.catalog.store
        records = StreamRecords(store, process.runtime)
        await process.patiently(lambda: withdraw(records, self._settings.roles.node))

    def be(self, roles: Roles) -> None:
        """Set roles that are determined only during startup. Call this before ``start``."""
        self._settings = replace(self._settings, roles=roles)

    def connect(self, address: str) -> StreamingClient:
        """Return an unopened in-process client of this process."""
        assert self._network is not None, "start it first"
        return StreamingClient(
            self._network.dialer("client"), [address], runtime=self._network.runtime, name="here"
        )

    @property
    def may_change(self) -> bool:
        """Whether the console may make changes."""
        return self._settings.console_writes

    @property
    def console_hosts(self) -> frozenset[str]:
        """The host names under which the console may be opened, besides localhost."""
        return self._settings.console_hosts

    @property
    def schema_registry(self) -> SchemaRegistry | None:
        """The registry with which the console decodes messages."""
        return self._settings.schema_registry

    def gate(self) -> UsersOnly:
        """Return the console's access policy. Raises: Unavailable: the process is starting."""
        if self.member is None:
            raise Unavailable("this process is still starting: try again")
        return UsersOnly(self.member.authorizer)

    def scheduler(self) -> Scheduler | None:
        """Return the scheduler of the process's node, or None if that is not running."""
        node = None if self.member is None else self.member.node
        return None if node is None else node.scheduler

    async def connect_to_all(self) -> StreamingClient:
        """Return an unopened client that reaches every member of the service.

        Raises: Unavailable: the process is starting.
        """
        if self.member is None:
            raise Unavailable("this process is still starting: try again")
        dialer, addresses = self._proven_dialer("console"), [self._address]
        return StreamingClient(
            dialer, addresses, timeout_s=CONSOLE_TIMEOUT_S, name="console", inspects=True
        )

    def environment(self, name: str) -> Environment:
        """Return an environment for client code in this process, which reaches all members.

        The caller must start and close its routing.
        """
        assert self._network is not None, "start it first"
        runtime, dialer = self._network.runtime, self._proven_dialer(name)
        return Environment(
            runtime=runtime,
            dialer=dialer,
            routing=Routing(runtime, dialer, [self._address], name),
            settings=self._settings.stream or DEFAULTS,
            timeout_ms=int(TIMEOUT_S * 1000),
            name=name,
        )

    async def of_other_stores(self, addresses: Sequence[str]) -> set[str]:
        """Return the addresses at which a member of another store responds. Raises: Unavailable."""
        assert self._far is not None, "start it first"
        assert self._metadata is not None
        return await of_other_stores(self._far, self._metadata, addresses)

    def _proven_dialer(self, name: str) -> ProvenDialer:
        """Return a dialer that connects only to members of this store.

        In a copy of a store, the first routing map names the members of the original.
        """
        assert self._network is not None
        assert self._metadata is not None
        return ProvenDialer(
            self._dialer(name), self._metadata, self._network.runtime, self._address
        )

    def _dialer(self, name: str) -> NearbyDialer:
        assert self._network is not None
        far = make_dialer(
            self._network.runtime, self._settings.access, self._keyring, level=self._connections
        )
        return NearbyDialer(self._network.dialer(name), far, (self._address,))

    async def _watch(self, node: StreamingNode, process: process.Process[Any]) -> None:
        await node.lost.wait()
        why = node.obstacle or self._settings.when_lost
        process.fail(Conflict(f"{process.base.title} stops: {why}"))

    # --- status and metrics ---

    def _shows_names(self, shown: str) -> bool:
        """Return whether a visitor's metrics and status name topics. Raises: WrongLogin."""
        settings = self._settings
        assert self.member is not None
        assert settings.http is not None
        authorizer = self.member.authorizer
        if authorizer.is_open:
            return settings.allows_anonymous or is_loopback(settings.http[0])
        if (credential := credential_in(shown)) is None:
            return False
        try:
            if credential.startswith(":"):
                visitor = authorizer.admit(BEARER + token_of(credential[1:].encode()), "")
            else:
                visitor = authorizer.basic(credential)
        except Refused as error:
            authorizer.note("log in to the metrics", principal=Principal(), refused=str(error))
            raise WrongLogin from None
        if authorizer.refusal(Action.OPERATE, "", visitor) is not None:
            raise WrongLogin
        return True

    @property
    def ready(self) -> Ready:
        """The contents of the ready line."""
        assert self._ready is not None, "start it first"
        return self._ready

    @property
    def waits_for(self) -> str:
        """The reason why the node is not ready, or "".

        A node is ready once a coordinator knows it, so that channels can move to it during a
        rolling restart. A single server must also be able to write, because no other takes over.
        """
        if self.member is not None and self.member.stamps.problem:
            return self.member.stamps.problem
        node = None if self.member is None else self.member.node
        if node is None:
            return ""
        if self._settings.stream is None and (fault := node.storage_fault):
            return fault
        return node.health_problem if node.is_known else "no coordinator knows this node yet"

    def status(self) -> dict[str, Any]:
        """Return the status of the coordinator and the node."""
        return {} if self.member is None else status_of(self.member)

    def collector(self, status: dict[str, Any]) -> Collector:
        """Return the metrics of the coordinator and the node."""
        both = CollectorRegistry()
        both.register(StreamCollector(status, self.member))
        if self._meters is not None:
            both.register(NamedCollector(self._meters))
        if self._troubles is not None:
            both.register(self._troubles)
        return both


async def keyring_of(process: process.Process[Any], access: Access) -> Keyring:
    """Load the keyring that authenticates this process to other members from its first request."""
    rules = await process.patiently(access_of(await process.store()).load)
    keyring = Keyring(access, process.runtime)
    keyring.keep(rules.secrets)
    return keyring


async def queues_of(process: process.Process[Any], stream: StreamSettings) -> int:
    """Return the number of pchannels for whose queues the process plans its memory."""
    records = StreamRecords((await process.store()).environment.catalog.store, process.runtime)
    return await process.patiently(lambda: pchannels_to_fit(records, stream))


async def _warn_of_unapplied(
    process: process.Process[Any], pchannels: int | None, mode: str | None
) -> None:
    store = await process.store()
    for text in await process.patiently(lambda: unapplied_options(store, pchannels, mode)):
        _log.warning("%s", text)


def console_of(process: process.Process[Any], role: StreamingRole) -> Site:
    """Create a member's console, which the process closes. Call this on the event loop."""
    from woodpecker.server.console.backend import View
    from woodpecker.server.console.site import Console

    base = process.base
    assert base.http is not None
    view = View(
        store=process.store,
        connect=role.connect_to_all,
        has_service=True,
        registry=process.registry,
        gate=role.gate,
        locations={"store": base.store, "metadata": base.metadata, "buffer": base.buffer},
        access=base.access,
        may_change=role.may_change,
        hosts=role.console_hosts,
        schema_registry=role.schema_registry,
        # Host names on loopback mean that a proxy lets other machines in.
        is_remote=not is_loopback(base.http[0])
        or (bool(role.console_hosts) and not role.settings.allows_anonymous),
        scheduler=role.scheduler,
    )
    console = Console(
        view, process.runtime, closed=_why_closed(view, base.http[0], has_tls=base.http_tls)
    )
    process.parts.push_async_callback(console.close)
    return console


def _why_closed(view: View, host: str, *, has_tls: bool) -> str:
    """Return why the console is disabled, or "" if it is enabled.

    The console shows messages, so other machines get it only if the operator has named its hosts.
    TLS alone does not enable it, because that may be meant for the metrics.
    """
    if not view.is_remote or view.hosts:
        return ""
    advice = "set --console-hosts to the names or addresses at which you open it"
    if not has_tls:
        advice = (
            "set --http to 127.0.0.1 and use `ssh -L`, or set --console-hosts and encrypt it with "
            "--http-tls on or a reverse proxy"
        )
    return f"the console is disabled because other machines can reach {host}: {advice}"


def _direct_port(settings: ProcessSettings) -> int | None:
    """Return the port of the direct transport: 0 for any free port, or None for no port.

    A port that other machines can reach is opened only if the user asked for it.
    """
    if not settings.roles.node or settings.direct_port == 0:
        return None
    is_local = is_loopback(parse_address(settings.listen, "--listen")[0])
    return settings.direct_port or (0 if is_local else None)


def _window_of(settings: ProcessSettings) -> int | None:
    stream = settings.stream or StreamSettings(memory_bytes=settings.chosen.get("memory_bytes"))
    return window_within(memory_of(stream) // settings.workers)


async def _make_server(
    address: str, runtime: Runtime, access: Access, window_bytes: int | None = None
) -> GrpcServer:
    try:
        import_grpc()
        from woodpecker.streaming.transport.grpc_server import GrpcServer
    except ImportError as error:
        raise InvalidRequest(HOW_TO_GET_GRPC) from error
    return await GrpcServer.open(address, runtime, access, GrpcSettings(window_bytes=window_bytes))


def _role(roles: Roles) -> str:
    if roles.coordinator and roles.node:
        return "standalone"
    return "coordinator" if roles.coordinator else "streaming"
