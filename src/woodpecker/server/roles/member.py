"""A cluster member, the program that runs on every machine (``woodpecker up --advertise``).

A member serves channels and is a candidate for coordinator. If it has a directory, it also runs a
journal in a child process.

At startup it claims a name, then serves channels, then starts the journal and any further workers. At shutdown it hands
over its channels and deregisters. The journal stops last, because the channels need it for their
final records.
"""

import os
import socket
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from woodpecker.app.streaming import make_dialer
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.credentials import ANY_HOST, parse_address
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.kafka.server import Listener
from woodpecker.log.formats import records
from woodpecker.log.journal.replay import IDENTITY
from woodpecker.log.storage.url import parse_store_url
from woodpecker.server import process
from woodpecker.server.http import Site
from woodpecker.server.memory import journal_within, memory_of
from woodpecker.server.process import ProcessBase, Role
from woodpecker.server.roles.joining import Joining, host_id
from woodpecker.server.roles.journal_child import JournalChild
from woodpecker.server.roles.journal_owner import check_owner, read_if_present
from woodpecker.server.roles.kafka import KafkaRole
from woodpecker.server.roles.readiness import until_serving
from woodpecker.server.roles.rollout import RolloutRole
from woodpecker.server.roles.streaming import (
    Ready,
    StreamingRole,
    console_of,
    keyring_of,
)
from woodpecker.server.roles.streaming_settings import DEFAULT, ProcessSettings
from woodpecker.server.roles.workers import WorkersRole
from woodpecker.streaming.core.cluster.joining import Manner
from woodpecker.streaming.settings import DEFAULTS

AUTO = "auto"
LOST = (
    "another process has taken its name, for example with a copy of its --dir, or a machine or the "
    "metadata was restored from a snapshot. If it was the metadata, run `woodpecker repair`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberSettings:
    """The validated settings of a member.

    Attributes:
        serving: the settings of its channels and its coordinator, without its name.
        name: its name. "" means the name stored in ``directory``, or else the lowest free one.
        directory: where its journal is, or None if it has no journal.
        journal: the journal node's settings by name, except those determined at startup.
        journal_port: the journal's port, on the same host as the member.
    """

    serving: ProcessSettings
    name: str
    directory: Path | None
    journal: Mapping[str, Any]
    journal_port: int


def advertised_host(given: str, store: str) -> str:
    """Return the host to advertise. ``auto`` means the local address that reaches the store.

    Raises: InvalidRequest. Unavailable: there is no route to the store now.
    """
    if given != AUTO:
        parse_address(f"{given}:1", "--advertise")
        return given
    settings = parse_store_url(store) if "://" in store else None
    if settings is None or settings.scheme == "file":
        raise InvalidRequest(
            "--advertise auto uses the route to a bucket, but this store is a directory: give the address at which "
            "other machines reach this one"
        )
    endpoint = urlsplit(settings.endpoint)
    port = endpoint.port or (80 if endpoint.scheme == "http" else 443)
    # Connecting a UDP socket sends nothing and only picks a route. Without an endpoint, it picks
    # the route to the internet.
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((endpoint.hostname or "192.0.2.1", port))
        except OSError as error:
            # After a boot, DNS or the route may come later than this process.
            raise Unavailable(
                f"--advertise auto found no route to the store ({error}): try again when the "
                "network is up, or give this machine's address"
            ) from error
        found: str = probe.getsockname()[0]
        return found


def listening_host(advertised: str) -> str:
    """Return the advertised address if this machine can bind it, else the wildcard address."""
    is_v6 = ":" in advertised
    family = socket.AF_INET6 if is_v6 else socket.AF_INET
    try:
        with socket.create_server((advertised.strip("[]"), 0), family=family):
            return advertised
    except OSError:
        return f"[{ANY_HOST[1]}]" if is_v6 else ANY_HOST[0]


def remembered_name(directory: Path) -> str:
    """Return the name of the node whose journal is in ``directory``, or "" if there is none.

    Raises: InvalidRequest, Corrupt.
    """
    data = read_if_present(directory, IDENTITY)
    return "" if data is None else records.decode_disk(data, where=str(directory / IDENTITY)).node


class JoiningRole:
    """The ``Role`` that claims the member's name, before the streaming and journal roles start."""

    def __init__(
        self, settings: MemberSettings, streaming: StreamingRole, rollout: RolloutRole
    ) -> None:
        self._rollout = rollout
        self._settings = settings
        self._streaming = streaming
        self.journal: JournalChild | None = None

    async def start(self, process: process.Process[Any]) -> None:
        """Join the cluster under a name.

        Raises:
            Conflict: a running process prevents it.
            InvalidRequest: the directory belongs to another member or store.
        """
        settings, serving = self._settings, self._settings.serving
        remembered = "" if settings.directory is None else remembered_name(settings.directory)
        if settings.name and remembered and settings.name != remembered:
            raise InvalidRequest(
                f"--dir {settings.directory} belongs to {remembered}, not to {settings.name}: leave --name out"
            )
        if (directory := settings.directory) is not None:
            await process.patiently(lambda: check_owner(directory, serving.store, process.runtime))
        await process.patiently(lambda: self._rollout.until_accepted(process))
        store = await process.store()
        keyring = await keyring_of(process, serving.access)
        dialer = make_dialer(process.runtime, serving.access, keyring)
        try:
            joining = Joining(store, dialer, host=host_id())
            await process.patiently(lambda: joining.check(Manner.MEMBER))
            wanted, address = settings.name or remembered, str(serving.advertise)
            seat = await process.patiently(lambda: joining.take(wanted, address))
        finally:
            await dialer.close()
        self._streaming.be(replace(serving.roles, node=seat.name, host=host_id(), claim=seat.claim))
        if settings.directory is not None:
            values = self._journal_values(seat.name, process)
            self.journal = process.journal = JournalChild(values, process.runtime)
            process.parts.push_async_callback(self.journal.close)

    def _journal_values(self, name: str, process: process.Process[Any]) -> dict[str, Any]:
        settings = self._settings
        listen, _ = parse_address(settings.serving.listen, "--host")
        host, _ = parse_address(str(settings.serving.advertise), "--advertise")
        stream = settings.serving.stream or DEFAULTS
        return {
            **journal_within(settings.journal, memory_of(stream)),
            "node": name,
            "dir": str(settings.directory),
            "listen": f"{listen}:{settings.journal_port}",
            "advertise": f"{host}:{settings.journal_port}",
            "http": "127.0.0.1:0",
            "http_tls": "off",
            "pages": process.http,
            "needs_logins": bool(settings.serving.oauth),
        }

    waits_for = ""

    def status(self) -> dict[str, Any]:
        return {}

    def collector(self, status: dict[str, Any]) -> Collector:
        return CollectorRegistry()


class JournalRole:
    """The ``Role`` that starts the journal, if there is one.

    It has no status or metrics of its own, because ``MemberProcess`` fetches those from the child.
    """

    def __init__(self, joining: JoiningRole) -> None:
        self._joining = joining

    async def start(self, process: process.Process[Any]) -> None:
        """Start the journal's process. Raises: Unavailable: it cannot start."""
        if self._joining.journal is not None:
            await self._joining.journal.start()

    @property
    def waits_for(self) -> str:
        """The reason why the journal is not serving, or ""."""
        journal = self._joining.journal
        return "" if journal is None else journal.waits_for

    def status(self) -> dict[str, Any]:
        return {}

    def collector(self, status: dict[str, Any]) -> Collector:
        return CollectorRegistry()


class MemberProcess(process.Process[Ready]):
    """The process of ``woodpecker up --advertise``.

    Its status and metrics include the journal's, whose own HTTP port listens on loopback only.
    """

    def __init__(self, settings: MemberSettings) -> None:
        serving = settings.serving
        base = ProcessBase(
            area="streaming",
            title=settings.name or "this member",
            store=serving.store,
            metadata=serving.metadata,
            http=serving.http,
            http_tls=serving.http_tls,
            access=serving.access,
        )
        rollout = RolloutRole(serving, os.environ)
        self._streaming = streaming = StreamingRole(rollout.settings)
        joining = JoiningRole(settings, streaming, rollout)
        roles: list[Role] = [joining, streaming]
        kafka = None
        if serving.kafka is not None:
            usual = Listener(host=parse_address(serving.listen, "--host")[0], port=DEFAULT.port)
            kafka = KafkaRole(replace(serving.kafka, usual=usual), streaming)
            # Before the journal, which takes longer: others name this member to clients as soon as it takes part.
            roles.append(kafka)
        roles += [JournalRole(joining), WorkersRole(streaming, kafka), rollout]

        def ready() -> Ready:
            told = "" if kafka is None else kafka.address
            return replace(streaming.ready, role="member", kafka=told)

        super().__init__(base, roles, ready)

    async def _until_serving(self) -> None:
        member = self._streaming.member
        assert member is not None and member.coordinator is not None
        await until_serving(self, member.coordinator, alone=None)

    def _site(self) -> Site:
        return console_of(self, self._streaming)
