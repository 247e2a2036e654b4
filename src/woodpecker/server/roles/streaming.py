"""The role of a member of the streaming service: a coordinator, a node that serves channels, or both."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from prometheus_client.registry import Collector

from woodpecker.app.streaming import HOW_TO_GET_GRPC, access_of, make_dialer
from woodpecker.core.ids import check_name
from woodpecker.core.joining import Manner
from woodpecker.errors import Conflict, InvalidRequest, Unavailable
from woodpecker.metadata.base import MetadataStore
from woodpecker.rpc.credentials import ANY_HOST, Access, make_access, parse_address
from woodpecker.rpc.keyring import Keyring
from woodpecker.runtime.forks import import_grpc
from woodpecker.runtime.runtime import Runtime
from woodpecker.server import process
from woodpecker.server.console.backend import View
from woodpecker.server.console.login import UsersOnly
from woodpecker.server.console.origin_check import is_loopback
from woodpecker.server.console.site import Console
from woodpecker.server.http import Site
from woodpecker.server.memory import available_bytes, streaming_within
from woodpecker.server.process import ProcessBase, is_on
from woodpecker.server.roles.joining import Joining, host_id, refusing
from woodpecker.server.roles.kafka import KafkaRole, KafkaSettings, make_kafka_settings, near
from woodpecker.server.roles.kafka_brokers import withdraw
from woodpecker.server.roles.streaming_pages import StreamCollector, pchannels_of, status_of
from woodpecker.streaming.client.client import TIMEOUT_S, StreamingClient
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.routing import Routing
from woodpecker.streaming.coordinator.context import never
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.streaming.standalone import settings_for
from woodpecker.streaming.store_proof import ProvenDialer, of_other_stores
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.streaming.transport.nearby import NearbyDialer

if TYPE_CHECKING:
    from woodpecker.streaming.transport.grpc_server import GrpcServer

OPEN = (
    "whoever reaches %s may read and delete everything: give --secret-file, or make a user "
    "(`woodpecker docs security`)"
)

_log = logging.getLogger("woodpecker.streaming")

CONSOLE_TIMEOUT_S = 10.0  # a person waits
# Those of a member that can be set.
STREAM = (
    "pchannels",
    "session_ttl_ms",
    "beat_ms",
    "tail_bytes",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSettings:
    """What a process of the service is told, checked.

    ``stream`` None: it is alone, so what is not in ``chosen`` suits its store. ``when_lost`` is told when
    another process has taken the node's name: what happened, what to do. ``kafka`` None: Kafka's clients are not
    served.
    """

    roles: Roles
    listen: str
    advertise: str | None
    http: tuple[str, int] | None
    store: str
    metadata: str | None
    buffer: str | None
    stream: StreamSettings | None
    access: Access
    console_writes: bool = False
    chosen: Mapping[str, int] = field(default_factory=dict)
    when_lost: str = "another process goes by its name; give each node one of its own"
    kafka: KafkaSettings | None = None
    direct_port: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The ready line. ``node`` "": it is a coordinator alone."""

    role: str
    node: str
    address: str
    http: str
    store: str
    pid: int
    kafka: str = ""  # where Kafka's clients are served; "": they are not


def make_settings(
    values: Mapping[str, Any],
    environ: Mapping[str, str],
    *,
    coordinator: bool,
    node: bool,
    chosen: Mapping[str, int] | None = None,
) -> ProcessSettings:
    """From settings by name, without their table.

    ``chosen``: of a service of one process, those of ``STREAM`` that are not by default.
    Raises: InvalidRequest: missing, wrong, contradictory.
    """
    if node and not values["node"]:
        raise InvalidRequest("--node is missing: give this node a name, and never change it")
    host, _ = parse_address(str(values["listen"]), "--listen")
    if values["advertise"] is not None:
        parse_address(str(values["advertise"]), "--advertise")
    elif host in ANY_HOST:
        raise InvalidRequest(
            f"--listen {values['listen']} is every address of this machine: give --advertise HOST:PORT, "
            "where clients, nodes and coordinators reach this one"
        )
    stream = None
    if chosen is None:
        stream = _checked(replace(DEFAULTS, **{name: values[name] for name in STREAM}))
    elif {"beat_ms", "session_ttl_ms"} <= set(chosen):
        _checked(replace(DEFAULTS, **chosen))
    access_names = ("secret_file", "tls_ca", "tls_cert", "tls_key", "zone")
    access = make_access(environ, **{name: values[name] for name in access_names})
    access = replace(access, asks_certificates=is_on(values, "client_certificates"))
    return ProcessSettings(
        roles=Roles(
            coordinator=coordinator,
            node=check_name(str(values["node"]), "node") if node else "",
            zone=values["zone"] or "",
            mode=values["mode"],
        ),
        listen=str(values["listen"]),
        advertise=values["advertise"],
        http=None if values["http"] is None else parse_address(str(values["http"]), "--http"),
        store=str(values["store"]),
        metadata=values["metadata"],
        buffer=values["buffer"],
        stream=stream,
        chosen=chosen or {},
        access=access,
        direct_port=values.get("direct_port"),
        console_writes=values.get("console") == "write",
        kafka=make_kafka_settings(values, access, is_alone=coordinator and node) if node else None,
    )


def _checked(stream: StreamSettings) -> StreamSettings:
    if 3 * stream.beat_ms > stream.session_ttl_ms:
        raise InvalidRequest(
            f"beat_ms {stream.beat_ms} is above a third of session_ttl_ms {stream.session_ttl_ms}: one lost "
            "beat would end a session"
        )
    return stream


def alone_with(chosen: Mapping[str, int], suited: StreamSettings) -> StreamSettings:
    """What a service of one process has: ``suited`` to its store, but for what was chosen.

    Of the two that must fit each other, the one that was not chosen gives way.
    """
    found = replace(suited, **chosen)
    if "beat_ms" not in chosen:
        return replace(found, beat_ms=min(found.beat_ms, found.session_ttl_ms // 3))
    return replace(found, session_ttl_ms=max(found.session_ttl_ms, 3 * found.beat_ms))


class StreamingRole:
    """See the module; a ``Role``.

    Attributes:
        member: what takes part; None: it is starting.
    """

    def __init__(self, settings: ProcessSettings) -> None:
        self._settings = settings
        self._network: MemoryNetwork | None = None
        self._address = ""
        self._keyring = Keyring()
        self._ready: Ready | None = None
        self._metadata: MetadataStore | None = None
        self._far: NearbyDialer | None = None
        self.member: Member | None = None

    async def start(self, process: process.Process[Any]) -> None:
        """Everything up to the point where it takes part.

        Raises: InvalidRequest: a setting, an address in use, or a store that cannot be.
        """
        settings, parts, runtime = self._settings, process.parts, process.runtime
        network = self._network = MemoryNetwork(runtime)
        listening = _make_server(settings.listen, runtime, settings.access)
        parts.push_async_callback(listening.close)
        store = await process.store()
        address = self._address = settings.advertise or listening.address
        keyring = self._keyring = await keyring_of(process, settings.access)
        self._metadata = store.environment.catalog.store
        dialer = self._far = self._dialer(address)
        parts.push_async_callback(dialer.close)
        if settings.stream is None:
            joining = Joining(store, dialer, host=host_id())
            await process.patiently(lambda: joining.check(Manner.ALONE))
        member = Member(
            store,
            dialer,
            settings.roles,
            address=address,
            settings=streaming_within(
                settings.stream or alone_with(settings.chosen, settings_for(store)),
                available_bytes(),
                has_journal=bool(settings.roles.host),
            ),
            observer=process.observer,
            keyring=keyring,
            refuses=refusing(address) if settings.roles.host or settings.stream is None else never,
        )
        parts.push_async_callback(network.serve(address, member.services).close)
        await listening.start(member.services, _direct_port(settings))
        parts.push_async_callback(member.stop)
        await process.patiently(member.start)
        if settings.kafka is None:
            await self.withdraw_from_kafka(process)
        if member.node is not None:
            watching = runtime.spawn(self._watch(member.node, process), "watch the name")
            parts.callback(watching.cancel)
        self.member = member
        url = store.environment.url
        _log.info("%s serves %s at %s", process.base.title, url, address)
        if member.authorizer.is_open and not is_loopback(
            parse_address(settings.listen, "--listen")[0]
        ):
            _log.warning(OPEN, address)
        self._ready = Ready(
            role=_role(settings.roles),
            node=settings.roles.node,
            address=address,
            http=process.http,
            store=url,
            pid=os.getpid(),
        )

    async def withdraw_from_kafka(self, process: process.Process[Any]) -> None:
        """For a process that serves no Kafka clients: addresses on record under its name are not its own."""
        store = (await process.store()).environment.catalog.store
        records = StreamRecords(store, process.runtime)
        await process.patiently(lambda: withdraw(records, self._settings.roles.node))

    def be(self, roles: Roles) -> None:
        """What it is was not known before the start of the process; to be called before this role's."""
        self._settings = replace(self._settings, roles=roles)

    def connect(self, address: str) -> StreamingClient:
        """A client of this process, in it; not open yet."""
        assert self._network is not None, "start it first"
        return StreamingClient(
            self._network.dialer("client"), [address], runtime=self._network.runtime, name="here"
        )

    @property
    def may_change(self) -> bool:
        """Whether the console may change something."""
        return self._settings.console_writes

    def gate(self) -> UsersOnly:
        """Who may look at the service in the console. Raises: Unavailable: it starts."""
        if self.member is None:
            raise Unavailable("this process starts: try again")
        return UsersOnly(self.member.authorizer)

    async def connect_to_all(self) -> StreamingClient:
        """A client of the whole service, whoever serves what; not open yet. Raises: Unavailable: it starts."""
        if self.member is None:
            raise Unavailable("this process starts: try again")
        dialer, addresses = self._proven_dialer("console"), [self._address]
        return StreamingClient(dialer, addresses, timeout_s=CONSOLE_TIMEOUT_S, name="console")

    def environment(self, name: str) -> Environment:
        """What a client's parts in this process share; it reaches all members. Start and close its routing."""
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
        """Those of ``addresses`` where a member of another store answers. Raises: Unavailable."""
        assert self._far is not None, "start it first"
        assert self._metadata is not None
        return await of_other_stores(self._far, self._metadata, addresses)

    def _proven_dialer(self, name: str) -> ProvenDialer:
        """On a copy of a store, the first map names the original's members. They must not be followed."""
        assert self._network is not None
        assert self._metadata is not None
        return ProvenDialer(
            self._dialer(name), self._metadata, self._network.runtime, self._address
        )

    def _dialer(self, name: str) -> NearbyDialer:
        assert self._network is not None
        far = make_dialer(self._network.runtime, self._settings.access, self._keyring)
        return NearbyDialer(self._network.dialer(name), far, (self._address,))

    async def _watch(self, node: StreamingNode, process: process.Process[Any]) -> None:
        await node.lost.wait()
        process.fail(Conflict(f"{process.base.title} stops: {self._settings.when_lost}"))

    # --- what it tells ---

    @property
    def ready(self) -> Ready:
        """The facts of the ready line."""
        assert self._ready is not None, "start it first"
        return self._ready

    @property
    def waits_for(self) -> str:
        """A node is ready when a coordinator knows it, so that channels can follow a restart."""
        node = None if self.member is None else self.member.node
        return (
            "no coordinator knows this node yet" if node is not None and not node.is_known else ""
        )

    def status(self) -> dict[str, Any]:
        """Of coordinator and node."""
        return {} if self.member is None else status_of(self.member)

    def collector(self, status: dict[str, Any]) -> Collector:
        """Of coordinator and node."""
        return StreamCollector(status, [] if self.member is None else pchannels_of(self.member))


class Process(process.Process[Ready]):
    """A member of the service alone in its process: `up`, `node serve`, `coordinator serve`."""

    def __init__(self, settings: ProcessSettings) -> None:
        node = settings.roles.node
        base = ProcessBase(
            area="streaming",
            title=f"node {node}" if node else "coordinator",
            store=settings.store,
            metadata=settings.metadata,
            buffer=settings.buffer,
            background=bool(node),
            http=settings.http,
            access=settings.access,
        )
        self._role = role = StreamingRole(settings)
        if settings.kafka is None:
            super().__init__(base, [role], lambda: role.ready)
        else:
            kafka = KafkaRole(replace(settings.kafka, usual=near(settings.listen)), role)
            super().__init__(base, [role, kafka], lambda: replace(role.ready, kafka=kafka.address))

    @property
    def member(self) -> Member | None:
        """What takes part; None: it is starting."""
        return self._role.member

    def _site(self) -> Site:
        return console_of(self, self._role)

    def connect(self, address: str) -> StreamingClient:
        """A client of this process, in it; not open yet."""
        return self._role.connect(address)


async def keyring_of(process: process.Process[Any], access: Access) -> Keyring:
    """By which other members know this process, from its first word on."""
    rules = await process.patiently(access_of(await process.store()).load)
    keyring = Keyring(access, process.runtime)
    keyring.keep(rules.secrets)
    return keyring


def console_of(process: process.Process[Any], role: StreamingRole) -> Site:
    """The console of a member. Called in the event loop; the process ends it."""
    base = process.base
    named = {"--store": base.store, "--metadata": base.metadata, "--buffer": base.buffer}
    view = View(
        store=process.store,
        connect=role.connect_to_all,
        has_service=True,
        registry=process.registry,
        gate=role.gate,
        options=tuple(word for name, value in named.items() if value for word in (name, value)),
        access=base.access,
        may_change=role.may_change,
    )
    console = Console(view, process.runtime, closed=_why_closed(base))
    process.parts.push_async_callback(console.close)
    return console


def _why_closed(base: ProcessBase) -> str:
    """Messages and keys cross the network in clear text, so they do not leave this machine."""
    assert base.http is not None
    if is_loopback(base.http[0]):
        return ""
    return (
        f"{base.http[0]} can be reached from other machines: let --http listen on 127.0.0.1, and come by "
        "`ssh -L`"
    )


def _direct_port(settings: ProcessSettings) -> int | None:
    """No port that other machines reach is opened unasked."""
    if not settings.roles.node or settings.direct_port == 0:
        return None
    is_local = is_loopback(parse_address(settings.listen, "--listen")[0])
    return settings.direct_port or (0 if is_local else None)


def _make_server(address: str, runtime: Runtime, access: Access) -> GrpcServer:
    try:
        import_grpc()
        from woodpecker.streaming.transport.grpc_server import GrpcServer
    except ImportError as error:
        raise InvalidRequest(HOW_TO_GET_GRPC) from error
    return GrpcServer(address, runtime, access)


def _role(roles: Roles) -> str:
    if roles.coordinator and roles.node:
        return "standalone"
    return "coordinator" if roles.coordinator else "streaming"
