"""The role of a LogStore node, which journals the open segments of all logs on a local disk."""

import hmac
import logging
import os
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from prometheus_client.registry import Collector

import woodpecker
from woodpecker.app.client import cluster_of
from woodpecker.app.store.marker import store_at
from woodpecker.app.store.urls import public_metadata_url, public_store_url
from woodpecker.base.host.home import expanded
from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.security.credentials import (
    ANY_HOST,
    SCHEME,
    Access,
    make_access,
    parse_address,
)
from woodpecker.base.security.tls import warn_if_unlisted
from woodpecker.errors import Conflict, InvalidRequest
from woodpecker.log.environment import Environment
from woodpecker.log.journal.disk_files import DirectoryDisk
from woodpecker.log.journal.maintenance import NodeMaintenance
from woodpecker.log.journal.metrics import StatusCollector
from woodpecker.log.journal.node import Node
from woodpecker.log.journal.replay import disk_boot
from woodpecker.log.journal.settings import NodeSettings
from woodpecker.log.metadata.node_session import BEAT_MS, SLOW_BEAT_MS, NodeSession
from woodpecker.log.rpc.settings import WireSettings
from woodpecker.log.rpc.tcp import bind
from woodpecker.log.rpc.tcp_server import TcpServer
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.disk_stalls import DiskProgress, sampled
from woodpecker.log.rules.ids import check_name
from woodpecker.log.rules.membership import Load, NodeState
from woodpecker.log.rules.node_disk import SyncedRecord
from woodpecker.server.page_names import WrongLogin, credential_in
from woodpecker.server.process import Process, ProcessBase, has_http_tls
from woodpecker.server.roles.journal_guard import JournalGuard
from woodpecker.server.roles.journal_owner import check_owner, record_owner

SAMPLE_MS = 1_000.0
STALLED = "its disk hangs, or takes seconds for each write: repair or replace the disk"
MAX_FENCES = 100  # The most fences that ``/status`` lists.

_NEEDED = {
    "node": "the name of this node, for ever",
    "dir": "where its journal lies, on a local disk",
    "store": "the bucket or directory that it seals into",
}

_log = logging.getLogger("woodpecker.logstore")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSettings:
    """The validated settings of ``logstore serve``.

    Attributes:
        node: the node's settings, without those that come from the store.
        pages: the advertised address of its HTTP pages. "" means the address that it listens on.
        allows_anonymous, needs_logins: as for ``JournalGuard``.
    """

    node: NodeSettings
    directory: Path
    listen: tuple[str, int]
    advertise: str | None
    http: tuple[str, int] | None
    store: str
    metadata: str | None
    group: str
    access: Access
    pages: str = ""
    allows_anonymous: bool = False
    needs_logins: bool = False
    http_tls: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The contents of the ready line."""

    node: str
    incarnation: str
    boot: int
    address: str
    http: str
    store: str
    pid: int
    http_tls: bool = False


def make_settings(values: Mapping[str, Any], environ: Mapping[str, str]) -> ServiceSettings:
    """Build the settings from values by name, where the names have no table prefix.

    Raises: InvalidRequest: a setting is missing or wrong, or contradicts another.
    """
    for name, what in _NEEDED.items():
        if not values[name]:
            raise InvalidRequest(f"--{name} is missing: {what}")
    store = str(values["store"])
    if store.startswith((SCHEME, "memory://")):
        raise InvalidRequest(
            f"--store {store.partition('//')[0]}//: a node needs the store itself, a bucket or directory"
        )
    listen = parse_address(str(values["listen"]), "--listen")
    advertise = values["advertise"]
    if advertise is not None:
        parse_address(str(advertise), "--advertise")
    elif listen[0] in ANY_HOST:
        raise InvalidRequest(
            f"--listen {values['listen']} is a wildcard address: give --advertise HOST:PORT with the address at which "
            "clients and other nodes reach this node"
        )
    access_names = ("secret_file", "tls_ca", "tls_cert", "tls_key", "zone")
    access = make_access(environ, **{name: values[name] for name in access_names})
    return ServiceSettings(
        node=_node_settings(values),
        directory=expanded(str(values["dir"])).absolute(),
        listen=listen,
        advertise=advertise,
        http=None if values["http"] is None else parse_address(str(values["http"]), "--http"),
        store=store,
        metadata=values["metadata"],
        group=values["group"] or "",
        access=access,
        pages=values.get("pages", ""),
        allows_anonymous=bool(values.get("allow_anonymous")),
        needs_logins=values.get("needs_logins", False),
        http_tls=has_http_tls(values, access),
    )


def _node_settings(values: Mapping[str, Any]) -> NodeSettings:
    return NodeSettings(
        node=check_name(str(values["node"]), "node"),
        file_bytes=values["journal_file_bytes"],
        journal_max_bytes=values["journal_max_bytes"],
        keep_free_bytes=values["keep_free_bytes"],
        soft_full=values["soft_full_percent"] / 100,
        hard_full=values["hard_full_percent"] / 100,
        queue_max_bytes=values["queue_max_bytes"],
        cache_bytes=values["cache_bytes"],
        zone=values["zone"] or "",
    )


class LogStoreRole:
    """The ``Role`` that runs a LogStore node.

    Startup locks the directory, opens the store and reads the journal under the boot number that
    others have seen. It then writes the node's record to the metadata store, which stops any older
    process of this node. Only then does it accept TCP connections and start the ``NodeMaintenance``.

    Shutdown records that the node is leaving, closes the connections and stops the ``NodeMaintenance``.
    It then syncs what is queued and closes the journal.
    """

    def __init__(self, settings: ServiceSettings) -> None:
        self._settings = settings
        self._ready: Ready | None = None
        self._node: Node | None = None
        self._keeper: NodeMaintenance | None = None
        self._session: NodeSession | None = None
        self._server: TcpServer | None = None
        self._progress = DiskProgress()

    async def start(self, process: Process[Any]) -> None:
        """Start the node, and return once it can be used.

        Raises:
            InvalidRequest: a setting or the store is invalid, or the disk belongs to another node.
            Unavailable: the directory or an address is in use.
            Conflict: another process is running as this node.
            Corrupt: the contents of the disk cannot be understood.
        """
        settings, parts = self._settings, process.parts
        disk = DirectoryDisk(settings.directory)
        parts.push_async_callback(disk.close)
        await process.patiently(
            lambda: check_owner(settings.directory, settings.store, process.runtime, disk)
        )
        env = (await process.store()).environment
        session = self._new_session(env, process)
        boot = await disk_boot(disk)
        boot_seen = await process.patiently(lambda: session.look(boot))
        node = await self._open_node(disk, env, boot_seen, session.progress, process)
        self._keeper = keeper = NodeMaintenance(
            env, node, cluster_of(await process.store()).directory
        )
        node.attach(keeper)
        parts.push_async_callback(keeper.stop)
        self._server = server = await self._bind(node, process)
        parts.push_async_callback(server.close)
        if not settings.access.secret:
            await self._guard(server, process)
        process.shows_names = self._shows_names
        address = settings.advertise or server.address
        warn_if_unlisted(settings.access, address)
        parts.push_async_callback(session.stop)
        await process.patiently(
            lambda: session.register(
                boot=node.boot,
                incarnation=node.identity.incarnation,
                past=sorted(node.identity.past),
                address=address,
                http=settings.pages or process.http,
                zone=settings.access.zone,
                group=settings.group,
                version=woodpecker.__version__,
            )
        )
        # Listen only after registering, because another process may have taken this node's record.
        server.listen()
        self._session = session
        session.start()
        keeper.start()
        self._ready = Ready(
            node=node.identity.node,
            incarnation=node.identity.incarnation,
            boot=node.boot,
            address=address,
            http=process.http,
            http_tls=settings.http_tls,
            store=env.url,
            pid=os.getpid(),
        )
        _log.info(
            "node %s, boot %d, serves %s at %s", node.identity.node, node.boot, env.url, address
        )

    # --- parts ---

    def _new_session(self, env: Environment, process: Process[Any]) -> NodeSession:
        def report() -> Load:
            load = Load() if self._keeper is None else self._keeper.report()
            return replace(load, is_stalled=self._progress.is_stalled)

        def on_state(state: NodeState) -> None:
            assert self._keeper is not None, "registered after it was made"
            self._keeper.on_state(state)

        def on_lost(why: str) -> None:
            process.fail(Conflict(f"node {self._settings.node.node} stops: {why}"))

        return NodeSession(
            env.catalog.store,
            process.runtime,
            self._settings.node.node,
            report=report,
            on_state=on_state,
            on_lost=on_lost,
            beat_ms=SLOW_BEAT_MS if is_billed(env.catalog.store.url) else BEAT_MS,
        )

    async def _open_node(
        self,
        disk: DirectoryDisk,
        env: Environment,
        boot_seen: int,
        progress: SyncedRecord,
        process: Process[Any],
    ) -> Node:
        store_id = await process.patiently(lambda: store_at(env.adapters.objects("")))
        settings = replace(
            self._settings.node,
            store_id=store_id or "",
            storage_url=public_store_url(self._settings.store),
            metadata_url=public_metadata_url(self._settings.metadata),
        )
        node = self._node = await Node.open(
            disk,
            process.runtime,
            settings=settings,
            boot_seen=boot_seen,
            progress=progress,
            observer=process.observer,
        )

        async def close() -> None:
            await node.close(clean=process.error is None)

        async def watch() -> None:
            await node.wait_stopped()
            if node.failure is not None:
                process.fail(node.failure)

        process.parts.push_async_callback(close)
        if store_id:
            await record_owner(disk, store_id)
        process.new_scope().background(watch(), "watch the node")
        process.new_scope().loop(partial(self._watch_disk, node, process.runtime), "watch the disk")
        return node

    async def _watch_disk(self, node: Node, runtime: Runtime) -> None:
        """Report a stalled disk. The node keeps running, because its writes may still succeed."""
        journal = node.journal
        while True:
            await runtime.sleep_ms(SAMPLE_MS)
            before = self._progress
            now = sampled(before, syncs=journal.syncs, has_queue=journal.queued_records > 0)
            self._progress = now
            if now.is_stalled and not before.is_stalled:
                _log.error("node %s: %s", node.identity.node, STALLED)
            elif before.is_stalled and not now.is_stalled:
                _log.info("node %s: its disk works again", node.identity.node)

    async def _bind(self, node: Node, process: Process[Any]) -> TcpServer:
        """Bind the server. It refuses blocks too large for a journal file before reading them."""
        host, port = self._settings.listen
        most = min(WireSettings().max_payload_bytes, self._settings.node.max_block_bytes)
        wire = WireSettings(max_payload_bytes=most)
        return await bind(node, host, port, process.runtime, self._settings.access, wire)

    async def _guard(self, server: TcpServer, process: Process[Any]) -> None:
        settings = self._settings
        guard = JournalGuard(
            await process.store(),
            server,
            is_exposed=settings.access.tls_ca is None and not is_loopback(settings.listen[0]),
            allows_anonymous=settings.allows_anonymous,
            needs_logins=settings.needs_logins,
        )
        await process.patiently(guard.look)
        process.new_scope().loop(guard.run, "guard the journal")

    # --- status and metrics ---

    def _shows_names(self, shown: str) -> bool:
        """A node knows no users, so only its secret shows the names of logs. Raises: WrongLogin."""
        settings = self._settings
        assert self._server is not None
        assert settings.http is not None
        if not (secrets := self._server.keyring.for_nodes):
            return settings.allows_anonymous or is_loopback(settings.http[0])
        if (credential := credential_in(shown)) is None:
            return False
        if not any(hmac.compare_digest(credential.encode(), b":" + secret) for secret in secrets):
            raise WrongLogin
        return True

    @property
    def ready(self) -> Ready:
        """The contents of the ready line."""
        assert self._ready is not None, "start it first"
        return self._ready

    @property
    def waits_for(self) -> str:
        """The reason why a node that serves is not ready, or ""."""
        return STALLED if self._progress.is_stalled else ""

    def status(self) -> dict[str, Any]:
        """Return the node's status, together with that of its session and its server."""
        session, server = self._session, self._server
        return {
            "node": self._settings.node.node,
            "zone": self._settings.access.zone,
            "group": self._settings.group,
            "address": None if session is None else session.record.address,
            "state": None if session is None else session.record.state,
            "beat_age_ms": None if session is None else round(session.beat_age_ms),
            "disk_stalled": self._progress.is_stalled,
            "connections": 0 if server is None else server.connections,
            "unanswered_bytes": 0 if server is None else server.unanswered_bytes,
            **({} if self._node is None else _with_lag(self._node)),
        }

    def collector(self, status: dict[str, Any]) -> Collector:
        """Return a collector that derives all metrics from the status."""
        return StatusCollector(status)


class Service(Process[Ready]):
    """The process of ``woodpecker logstore serve``, which runs only a LogStore node."""

    def __init__(self, settings: ServiceSettings) -> None:
        role = LogStoreRole(settings)
        base = ProcessBase(
            area="logstore",
            title=f"node {settings.node.node}",
            store=settings.store,
            metadata=settings.metadata,
            http=settings.http,
            http_tls=settings.http_tls,
            access=settings.access,
        )
        super().__init__(base, [role], lambda: role.ready)


def _with_lag(node: Node) -> dict[str, Any]:
    """Return the node's status, with the lag of each log's newest copy and the fenced copies."""
    status = node.status()
    for log in status["largest_logs"]:
        log["lag_blocks"] = max(0, log["newest"]["lac"] - log["newest"]["synced"])
    fenced = ((copy, fence) for copy in node.copies.all() if (fence := copy.state.fence))
    status["fences"] = [
        {
            "log": copy.log.name,
            "segment_id": copy.segment_id,
            "epoch": fence.epoch,
            "reason": fence.reason,
        }
        for copy, fence in islice(fenced, MAX_FENCES)
    ]
    return status
