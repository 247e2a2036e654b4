"""Assembles one member of a streaming service from its roles."""

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import InvalidRequest, NotFound, WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.metadata.proofs import ProofDesk
from woodpecker.log.metadata.restores import refuse_unfinished_restore
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord as JournalRecord
from woodpecker.observability.base import SILENT, Observer
from woodpecker.observability.names import Gauge
from woodpecker.streaming.auth.audit import AuditLog
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.client.queues.dead_letters import DeadLetterOutlet
from woodpecker.streaming.coordinator.context import Refuses, never
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLogs
from woodpecker.streaming.coordinator.service import Coordinator
from woodpecker.streaming.core.channels.modes import RESUME, journals_problem, pin_of, pinned_names
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.layout import log_of
from woodpecker.streaming.metadata import sole_service
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.features import require_served_level
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.older_store import raise_older_store
from woodpecker.streaming.metadata.stamps import stamps_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.billing import Spent
from woodpecker.streaming.node.service import StreamingNode
from woodpecker.streaming.ports import AssignmentServer, Dialer
from woodpecker.streaming.reachability import LinkProbe, ReachabilityProbe
from woodpecker.streaming.requests import Proven
from woodpecker.streaming.settings import StreamSettings
from woodpecker.streaming.store_proof import ProvenDialer
from woodpecker.streaming.transport.services import Services

if TYPE_CHECKING:
    from woodpecker.streaming.auth.verifier import TokenVerifier

FIRST_LOG = "stream.p0"
# Members that are not nodes share one record for their store proofs, under this name.
COORDINATOR = "coordinator"


@dataclass(frozen=True, slots=True, kw_only=True)
class Roles:
    """The roles of a member, and their parameters.

    Attributes:
        coordinator: whether the member is a candidate for coordinator.
        node: its permanent name as a node, or "" if it is not a node.
        zone: the zone of the node.
        mode: the mode for the logs of new pchannels, or None for the default.
        host, claim: passed to ``NodeSession.register`` for a member of a cluster.
    """

    coordinator: bool = False
    node: str = ""
    zone: str = ""
    mode: str | None = None
    host: str = ""
    claim: str = ""

    @property
    def is_standalone(self) -> bool:
        """Whether the member is a whole service, as ``Standalone`` and a plain `up` are."""
        return self.coordinator and self.node == sole_service.NAME and not self.host


class Member:
    """Runs a coordinator, a node or both on one client of the log layer.

    The caller provides the transports: it passes a dialer, serves ``services`` at ``address``, and
    then calls ``start``. Use it on one event loop.

    Args:
        client: an open client, which the caller closes after ``stop``.
        address: the address at which others reach this member.
        keyring: the secrets that the processes of the cluster share.
        verifier: verifies OAuth tokens. The caller starts and closes it.
        is_guarded: refuse anonymous clients even if the service has no users and no secret.
        spent: returns what this process has spent on requests. None means that they are free.

    Attributes:
        authorizer: checks permissions in this process. It has its rules once ``start`` returns.
        access: changes those rules.
        stamps: knows whether the service has stopped because its metadata is old.
        notes: keeps in the bucket what a repair could not learn from the logs.
    """

    def __init__(
        self,
        client: Client,
        dialer: Dialer,
        roles: Roles,
        *,
        address: str,
        settings: StreamSettings,
        observer: Observer = SILENT,
        keyring: Keyring | None = None,
        verifier: TokenVerifier | None = None,
        is_guarded: bool = False,
        refuses: Refuses = never,
        spent: Spent | None = None,
    ) -> None:
        env, self._roles = client.environment, roles
        self._client, self._settings = client, settings
        records = self._records = StreamRecords(env.catalog.store, env.runtime)
        unproven = ReachabilityProbe(records, dialer, address)
        dialer = self._dialer = ProvenDialer(dialer, env.catalog.store, env.runtime, address)
        links = LinkProbe(env.runtime, unproven, dialer.unanswered)
        self._probe = ReachabilityProbe(records, dialer, address, leads=self._leads)
        self._proofs = ProofDesk(env.catalog.store, env.runtime, _process_name(roles))
        keyring = keyring or Keyring(runtime=env.runtime)
        self.authorizer = Authorizer(keyring, env.runtime, verifier=verifier, is_guarded=is_guarded)
        self._audit_log = AuditLog(client, env.runtime, roles.node or f"coordinator@{address}")
        self.authorizer.on_event = self._audit_log.add
        self.stamps, self._runtime = stamps_of(env), env.runtime
        self._scope = Scope(self._runtime)
        self.notes = ServiceNotes(records, self.stamps, env.runtime)
        self._pending_notes = env.levels.of(Gauge.PENDING_NOTES)
        self.access = AccessRecords(records, env.runtime, self.notes)
        self.coordinator: Coordinator | None = None
        self.node: StreamingNode | None = None
        if roles.coordinator:
            self.coordinator = self._new_coordinator(client, address, settings, observer, refuses)
        if roles.node:
            self.node = StreamingNode(
                client,
                env.catalog.store,
                env.runtime,
                node=roles.node,
                address=address,
                zone=roles.zone,
                host=roles.host,
                claim=roles.claim,
                dialer=dialer,
                settings=settings,
                observer=observer,
                authorizer=self.authorizer,
                spent=spent,
                stamps=self.stamps,
                outlet=DeadLetterOutlet(dialer, address, env.runtime, settings),
                routing=Routing(env.runtime, dialer, [address], _process_name(roles)),
                links=None if roles.is_standalone else links,
            )
        self._sole = self._new_sole_service(env.runtime, settings, address)

    def _new_coordinator(
        self,
        client: Client,
        address: str,
        settings: StreamSettings,
        observer: Observer,
        refuses: Refuses,
    ) -> Coordinator:
        env = client.environment
        logs = PchannelLogs(client, self._roles.mode, settings.append_timeout_ms)
        return Coordinator(
            env.catalog.store,
            env.runtime,
            self._dialer,
            logs.make,
            hidden_logs=HiddenLogs(env),
            stamps=self.stamps,
            address=address,
            settings=settings,
            observer=observer,
            refuses=refuses,
            mode_problem=logs.mode_problem,
            journals=logs.journals,
            rules=lambda: self.authorizer.rules,
            audit=self.authorizer.note_own,
            should_replace=self._should_replace,
            scheduler=lambda: Scheduler() if self.node is None else self.node.scheduler,
        )

    def _new_sole_service(
        self, runtime: Runtime, settings: StreamSettings, address: str
    ) -> sole_service.SoleService | None:
        if self.node is None or not self._roles.is_standalone:
            return None
        return sole_service.SoleService(
            self._records, runtime, settings, incarnation=self.node.incarnation, address=address
        )

    @property
    def services(self) -> Services:
        """The request handlers that a transport should serve for this member."""
        relay = None if self.node is None else self.node.relay
        assignment: AssignmentServer | None = self.coordinator or relay
        return Services(
            handler=self.node,
            manager=self.node,
            assignment=assignment,
            prove=self._prove,
            reach=self._probe.answer,
            authorizer=self.authorizer,
            scheduler=None if self.node is None else self.node.scheduler,
        )

    def _leads(self) -> bool:
        return self.coordinator is not None and self.coordinator.leadership is not None

    def _should_replace(self, epoch: int) -> bool:
        checkups = None if self.node is None else self.node.checkups
        return checkups is not None and checkups.should_replace(epoch)

    async def _prove(self) -> Proven:
        try:
            proof = await self._proofs.give()
        except WoodpeckerError as error:
            raise Refused(Refusal(kind=ErrorCode.UNAVAILABLE, message=str(error))) from error
        return Proven(process=proof.process, token=proof.token)

    async def start(self) -> None:
        """Raise an older store, load the access rules, register the node and start the coordinator.

        Raises:
            Unavailable, OutcomeUnknown: the store is unreachable; try again.
            Conflict: this is a standalone service, and another one is running.
            InvalidRequest: a restore into this store has not finished, its feature level is too
                high, or a member of a release that is too old is running.
        """
        await refuse_unfinished_restore(self._records.store)
        await raise_older_store(self._client, self.stamps, self._settings)
        await require_served_level(self._records)
        # A member of a cluster repeats its start, but a program that embeds the service may not.
        await self.access.start(
            self.authorizer.follow, self.authorizer.distrust_rules, needs_bucket=self._sole is None
        )
        if self.node is not None and self._sole is not None:
            await self._sole.claim(self.node.register)
        elif self.node is not None:
            if self._roles.host and member_of(self._roles.node) != sole_service.NAME:
                await sole_service.forget_if_stopped(self._records)
            await self.node.register()
        if self.coordinator is not None:
            self.coordinator.start()
        self._scope.loop(self.stamps.follow, "follow the stamps")
        self._scope.loop(
            partial(self.notes.follow, self._pending_notes), "keep the service's notes"
        )

    async def stop(self) -> None:
        """Shut down cleanly, so that nobody has to wait for this member to time out.

        The coordinator stops first, so that it makes no decisions during the shutdown.
        """
        if self.node is not None:
            self.node.refuse_assignments()
        try:
            await self._scope.clear()
            if self.coordinator is not None:
                await self.coordinator.stop()
            if self.node is not None:
                await self.node.stop()
        finally:
            if self._sole is not None:
                self._sole.release()
        await self._dialer.end()
        await self.access.stop()
        await self._audit_log.close()


def _process_name(roles: Roles) -> str:
    return f"stream/{roles.node or COORDINATOR}"


class PchannelLogs:
    """Creates the logs of pchannels."""

    def __init__(self, client: Client, mode: str | None, append_timeout_ms: int) -> None:
        self._client = client
        self._options: dict[str, Any] = {} if mode is None else {"mode": mode}
        self._options |= {"timestamps": "exact", "append_timeout_ms": append_timeout_ms}

    async def make(self, name: str) -> str:
        """Create the log unless it exists, and return its id. Raises: WoodpeckerError."""
        options = {**self._options, **await self._mode(name), "sealing": "auto"}
        log = await self._client.create_log(name, exist_ok=True, **options)
        return log.log_id

    async def journals(self) -> list[JournalRecord]:
        """Read the records of the LogStore nodes. Raises: Unavailable."""
        env = self._client.environment
        return [node.record for node in await NodeRecords(env.catalog.store, env.runtime).all()]

    async def mode_problem(self, mode: str) -> str:
        """Say why a new channel cannot have this mode, or return "". Raises: Unavailable."""
        env, kind = self._client.environment, Kind(mode)
        if kind is Kind.QUORUM and (problem := journals_problem(await self.journals())):
            return problem
        try:
            env.adapters.check_kind(kind, "")
        except InvalidRequest as error:
            if kind is not Kind.FILE:
                return str(error)
            return (
                "mode file needs a store in a local directory, or a single server with --buffer: "
                "give mode quorum for low latency on a bucket, or leave the mode out"
            )
        if (found := await self._mode_for(mode)) is not kind:
            return f"the logs for mode {mode} write in mode {found} for now: run `{RESUME}`"
        return ""

    async def _mode_for(self, pin: str) -> Kind:
        """Return the mode of a pin's logs, which a restore or `cluster mode --all` can change."""
        try:
            first = await self._client.environment.catalog.read(log_of(next(pinned_names(pin))))
        except NotFound:
            return Kind(pin)
        return first.options.mode

    async def _mode(self, name: str) -> dict[str, Any]:
        """Return the mode for a log's pin, or the mode that was given, or that of the first log.

        The last is the cluster's mode, which `cluster mode` can change.
        """
        if pin := pin_of(name.removeprefix(log_of(""))):
            return {"mode": str(await self._mode_for(pin))}
        if "mode" not in self._options:
            with contextlib.suppress(NotFound):
                first = await self._client.open_log(FIRST_LOG)
                mode = Kind((await first.describe()).options.mode)
                return {"mode": str(self._client.environment.adapters.next_kind(mode, ""))}
        return {}
