"""The streaming node's implementation of the services in ``streaming/ports.py``."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import cached_property, partial
from typing import Any, cast

from woodpecker import Client, __version__
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scheduler import Kind, Scheduler
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.security.keyring import Keyring
from woodpecker.errors import WoodpeckerError
from woodpecker.log.metadata.base import MetadataStore
from woodpecker.log.rules.channel_snapshots import logs_in
from woodpecker.log.rules.snapshot_parts import OBJECT_BYTES
from woodpecker.observability.base import SILENT, Observer
from woodpecker.streaming import frames, requests, work_frames
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.archive.pacing import most_uploads
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.owner import State
from woodpecker.streaming.core.features import FIRST, LEVEL
from woodpecker.streaming.core.memory import LARGE_COPIES, Purpose, channel_bytes, part_bytes
from woodpecker.streaming.core.records import NodeRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.core.values import Start
from woodpecker.streaming.metadata.homes import Homes
from woodpecker.streaming.metadata.node_session import StreamNodeSession
from woodpecker.streaming.metadata.stamps import Stamps
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.key_lists import list_moved_keys, peers_of, report_erasure
from woodpecker.streaming.node.archive.pace import ArchiveBudget
from woodpecker.streaming.node.billing import Billing, Spent
from woodpecker.streaming.node.catalog import NodeCatalog
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.checkups import Checkups
from woodpecker.streaming.node.disk_use import NodeDisks
from woodpecker.streaming.node.forwarding.children import Children, Hello, MapFollower
from woodpecker.streaming.node.forwarding.outcomes import find_outcome
from woodpecker.streaming.node.forwarding.producers import ForwardingProduce
from woodpecker.streaming.node.forwarding.readers import ForwardingConsume, ForwardingWork
from woodpecker.streaming.node.group_offsets import GroupHolds, list_slowest_groups
from woodpecker.streaming.node.holders import list_cursors_and_holds
from woodpecker.streaming.node.holds import (
    check_positions,
    list_holds,
    set_hold,
)
from woodpecker.streaming.node.leader import NodeContext, PchannelLeader
from woodpecker.streaming.node.memory import MemoryBudget
from woodpecker.streaming.node.mirror.groups import GroupRequests
from woodpecker.streaming.node.mirror.partitions import PartitionRequests
from woodpecker.streaming.node.new_subscriptions import NewSubscriptions
from woodpecker.streaming.node.newest import locate_last
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.streaming.node.partition_ends import list_ends
from woodpecker.streaming.node.parts import Parts
from woodpecker.streaming.node.queues.blocked import blocked_letters
from woodpecker.streaming.node.queues.dead_letters import DeadLetters, Outlet
from woodpecker.streaming.node.queues.opening import open_shared
from woodpecker.streaming.node.queues.redrive_access import RedriveAccess
from woodpecker.streaming.node.queues.requests import QueueRequests
from woodpecker.streaming.node.queues.senders import list_letter_senders
from woodpecker.streaming.node.queues.work_stream import WorkStream
from woodpecker.streaming.node.quotas import Quotas
from woodpecker.streaming.node.read.backlogs import measure_backlog
from woodpecker.streaming.node.read.consume_stream import ConsumeStream, as_foreign
from woodpecker.streaming.node.read.tail import TailBudget
from woodpecker.streaming.node.read_points import read_point, read_points
from woodpecker.streaming.node.refusals import refusal_from
from woodpecker.streaming.node.relay import Relay
from woodpecker.streaming.node.restored_groups import restore_group, restore_share_group
from woodpecker.streaming.node.sequencer import moved
from woodpecker.streaming.node.statuses import Statuses
from woodpecker.streaming.node.subscriptions.requests import (
    commit_cursor,
    delete_cursor,
    open_cursor,
)
from woodpecker.streaming.node.told_clock import ToldClock
from woodpecker.streaming.node.txn.service import NodeTransactions
from woodpecker.streaming.node.unary_requests import (
    append_control,
    committed,
    configure_share_group,
    pause_log,
    roll,
)
from woodpecker.streaming.node.write.deleting import delete_partition, measure_idleness
from woodpecker.streaming.node.write.finishing import finish_partition
from woodpecker.streaming.node.write.frame_memory import FrameReservation
from woodpecker.streaming.node.write.key_checks import guard_partition
from woodpecker.streaming.node.write.key_tables import KeyMemory
from woodpecker.streaming.node.write.produce_stream import ProduceStream
from woodpecker.streaming.ports import Dialer, PublicStream, ReservingStream, Stream
from woodpecker.streaming.reachability import LinkProbe
from woodpecker.streaming.requests import QueueRequest, Request, TxnRequest
from woodpecker.streaming.requests.backup import PauseLog, RestoreGroup, RestoreShareGroup
from woodpecker.streaming.requests.base import members_only
from woodpecker.streaming.requests.deleting import DeletePartition, MeasureIdleness
from woodpecker.streaming.requests.erasure import ScrubLog
from woodpecker.streaming.requests.finishing import FinishPartition
from woodpecker.streaming.requests.groups import ConfigureShareGroup, ListEnds, ListSlowestGroups
from woodpecker.streaming.requests.holds import CheckPositions, ListHolds, SetHold
from woodpecker.streaming.requests.keys import GuardPartition
from woodpecker.streaming.requests.mirror import CommitMirrored, ListCopiedGroups, PartitionRequest
from woodpecker.streaming.requests.moved_keys import GetErasure, ListMovedKeys
from woodpecker.streaming.requests.newest import LocateLast
from woodpecker.streaming.requests.parts import GetPart, PutPart
from woodpecker.streaming.requests.queues import ListLetterSenders
from woodpecker.streaming.requests.replicas import MeasureBacklog
from woodpecker.streaming.requests.splits import SplitLog
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

STREAM_US = 1_000  # to accept a stream, and later to end it

_log = logging.getLogger("woodpecker.streaming")

_ANSWERS: dict[type[Request[Any]], Callable[[PchannelLeader, Any], Awaitable[object]]] = {
    requests.GetReadPoint: read_point,
    work_frames.OpenShared: open_shared,
    requests.OpenCursor: open_cursor,
    requests.CommitCursor: commit_cursor,
    requests.ListCursors: list_cursors_and_holds,
    requests.DeleteCursor: delete_cursor,
    requests.GetCommitted: committed,
    requests.Roll: roll,
    CheckPositions: check_positions,
    ListHolds: list_holds,
    SetHold: set_hold,
    ConfigureShareGroup: configure_share_group,
    DeletePartition: delete_partition,
    FinishPartition: finish_partition,
    GetErasure: report_erasure,
    GuardPartition: guard_partition,
    ListLetterSenders: list_letter_senders,
    ListMovedKeys: list_moved_keys,
    ListEnds: list_ends,
    ListSlowestGroups: list_slowest_groups,
    LocateLast: locate_last,
    MeasureBacklog: measure_backlog,
    MeasureIdleness: measure_idleness,
    PauseLog: pause_log,
    RestoreGroup: restore_group,
    RestoreShareGroup: restore_share_group,
}


class StreamingNode:
    """Holds the owners of a node's pchannels and routes requests to them by name and term.

    It implements ``HandlerServer`` and ``ManagerServer``, and its ``relay`` is an
    ``AssignmentServer``. Serve it at ``address`` before calling ``register``. Use it from one event
    loop. ``lost`` is set when the node has lost its record for good.

    Args:
        client: an open client of the store that holds the logs. The caller closes it.
        store: the store that holds the service's metadata records.
        node: the node's permanent id. Only one process may use it at a time.
        host, claim: identify a cluster member, as for ``StreamNodeSession.register``.
        dialer: connects to other members. With None, no requests are relayed.
        authorizer: checks the permissions of principals. With None, only cluster members are known.
        spent: returns what this process has spent on requests. None means that they are free.
        outlet: writes dead letters to their channels. With None, they stay in their queues.
        routing: finds the leaders of logs that were split off. With None, nothing is forwarded.
        links: probes other members. With None, the node is alone and does not check its health.
        stamps: those of the member. With None, the node checks its own only as it needs them.
    """

    def __init__(
        self,
        client: Client,
        store: MetadataStore,
        runtime: Runtime,
        *,
        node: str,
        address: str,
        zone: str = "",
        host: str = "",
        claim: str = "",
        dialer: Dialer | None = None,
        settings: StreamSettings = DEFAULTS,
        observer: Observer = SILENT,
        authorizer: Authorizer | None = None,
        spent: Spent | None = None,
        outlet: Outlet | None = None,
        routing: MapFollower | None = None,
        links: LinkProbe | None = None,
        stamps: Stamps | None = None,
    ) -> None:
        records, self._dead_letters = StreamRecords(store, runtime), DeadLetters(runtime, outlet)
        self.node, self.address, self.zone, self._dialer = node, address, zone, dialer
        self._host, self._claim, self._forgetting = host, claim, Scope(runtime)
        self.relay = None if dialer is None else Relay(records, dialer, runtime)
        self.catalog, self.lost = NodeCatalog(records, runtime, self.relay), asyncio.Event()
        self.stamps = stamps or Stamps(records, client.environment.adapters.objects(""), runtime)
        self.transactions = NodeTransactions(runtime, records, self.stamps, dialer, self.leader_of)
        self._new_subscriptions = NewSubscriptions(runtime, self.relay)
        self._mirrored_groups = GroupRequests(Homes(records, self.stamps))
        self._children, self.scheduler = Children(dialer, routing), Scheduler()
        self._session = self._new_session(records, runtime, settings)
        authorizer = authorizer or Authorizer(Keyring(runtime=runtime), runtime)
        self._context = NodeContext(
            runtime=runtime,
            client=client,
            records=records,
            stamps=self.stamps,
            catalog=self.catalog,
            observer=observer,
            settings=settings,
            budget=_tail_budget(settings, observer, runtime),
            clock=ToldClock(runtime),
            node=node,
            incarnation=self._session.incarnation,
            authorizer=authorizer,
            quotas=Quotas(authorizer, runtime, self.catalog, observer, settings.metrics_limit),
            archive_budget=ArchiveBudget(settings, self.scheduler),
            scheduler=self.scheduler,
            disks=NodeDisks(client.environment.disks, runtime, settings),
            keys=KeyMemory(part_bytes(settings.budget_bytes, Purpose.RECENT_KEYS)),
            groups_in=GroupHolds(self.catalog, records, self.stamps, dialer, self.leader_of).of,
            ask_about_keys=peers_of(runtime, records, self.stamps, dialer, self.leader_of).ask,
        )
        self._owners: dict[str, PchannelOwner] = {}
        self._watchers: dict[object, Callable[[], None]] = {}
        self._add_meters()
        self._billing = Billing(runtime, settings, self._owners, spent)
        self.checkups = self._new_checkups(links)
        self._statuses = Statuses(self._context, self._owners, self._billing, self.checkups)

    @cached_property
    def _parts(self) -> Parts:
        return Parts(self._context)

    @cached_property
    def _redrives(self) -> RedriveAccess:
        return RedriveAccess(self._context, self._dialer, self._answer)

    def _add_meters(self) -> None:
        meters = self.memory.meters
        meters[Purpose.REQUESTS].append(self._queued_bytes)
        meters[Purpose.SESSIONS].append(self._context.sessions.held_bytes)
        meters[Purpose.RECENT_KEYS].append(self._context.keys.held_bytes)
        meters[Purpose.CHANNELS].append(self._channel_bytes)

    def _new_session(
        self, records: StreamRecords, runtime: Runtime, settings: StreamSettings
    ) -> StreamNodeSession:
        return StreamNodeSession(
            records,
            runtime,
            self.node,
            settings=settings,
            on_change=self._record_changed,
            on_lost=self._session_lost,
        )

    def _new_checkups(self, links: LinkProbe | None) -> Checkups | None:
        return Checkups(self._context, self._owners, links, self._has_fault) if links else None

    # --- process lifecycle ---

    @property
    def incarnation(self) -> str:
        """The id that distinguishes this process from other runs of the same node."""
        return self._session.incarnation

    @property
    def obstacle(self) -> str:
        """Why the node is ``lost`` although no other process has its name, or ""."""
        return self._session.obstacle

    def on_return(self, listener: Callable[[], Awaitable[None]]) -> None:
        """Await ``listener`` whenever the node was forgotten and has registered again."""
        self._session.on_return.append(listener)

    @property
    def is_known(self) -> bool:
        """Whether a coordinator has asked for this node's status and so may assign it pchannels."""
        return self._statuses.is_known

    @property
    def storage_fault(self) -> str:
        """Why this node cannot write to its store or to one of its logs, or ""."""
        # Open segments take writes while etcd is down, so its heartbeats prove nothing about them.
        if self._session.fault and not self._context.records.store.can_announce:
            return self._session.fault
        failing = (
            owner for owner in self._owners.values() if owner.fault and owner.machine.is_wanted
        )
        return next(
            (f"log {owner.log_name} cannot be opened: {owner.fault}" for owner in failing), ""
        )

    def _has_fault(self) -> bool:
        is_late = self._session.is_overdue and not self._context.records.store.can_announce
        return is_late or bool(self.storage_fault)

    @property
    def health_problem(self) -> str:
        """Why clients should prefer other members, or "": this one is sick or cut off."""
        return "" if self.checkups is None else self.checkups.problem

    @property
    def owners(self) -> dict[str, PchannelOwner]:
        """The owners by pchannel name, for tests and tools."""
        return self._owners

    @property
    def holders(self) -> Holders:
        """The splits that are needed to find every partition that this node leads."""
        return self._context.layouts.holders

    @property
    def authorizer(self) -> Authorizer:
        """The node's authorizer."""
        return self._context.authorizer

    def report_producers(self, held: Sequence[HeldProducer]) -> None:
        """Name these Kafka producers to the coordinator, in place of the earlier ones."""
        self._statuses.held_producers = held

    @property
    def memory(self) -> MemoryBudget:
        """The node's budget of memory, which its Kafka port shares."""
        return self._context.budget.memory

    def _channel_bytes(self) -> int:
        leaders = [leader for owner in self._owners.values() if (leader := owner.serving)]
        return channel_bytes(sum([len(leader.sequencer.fold.vchannels) for leader in leaders]))

    def _queued_bytes(self) -> int:
        """Return what waits for the logs, apart from what transfers and Kafka's requests count."""
        leaders = [leader for owner in self._owners.values() if (leader := owner.serving)]
        queued = sum(
            [max(0, other.sequencer.queued_bytes - other.borrowed_bytes) for other in leaders]
        )
        return max(0, queued - self.memory.requests.held_bytes + self.memory.frame_bytes)

    @property
    def quotas(self) -> Quotas:
        """The node's use of quotas, which Kafka's consumers add to."""
        return self._context.quotas

    @property
    def dead_letters(self) -> DeadLetters:
        """The sender of the node's dead letters."""
        return self._dead_letters

    @property
    def cost_per_month(self) -> float | None:
        """The dollars that this node's requests cost at the present rate, or None if they are free."""
        return None if self._billing.own is None else self._billing.own.total

    @property
    def runtime(self) -> Runtime:
        """The runtime that provides the node's clock and runs its tasks."""
        return self._context.runtime

    def watch(self, on_change: Callable[[], None]) -> Callable[[], None]:
        """Call ``on_change`` when an owner changes state. Returns: a function that unsubscribes."""
        key = object()
        self._watchers[key] = on_change
        return lambda: self._watchers.pop(key, None) and None

    def _owner_changed(self) -> None:
        self._billing.apply()
        self._statuses.wake()
        for owner in self._owners.values():
            if owner.serving is not None and owner.serving.refusal is None:
                self.transactions.led(owner.serving)
                self._dead_letters.watch(owner.serving)
        for watcher in list(self._watchers.values()):
            watcher()

    async def register(
        self, check: Callable[[NodeRecord | None], None] | None = None
    ) -> NodeRecord:
        """Announce this node to coordinators. Raises: the errors of ``StreamNodeSession.register``."""
        self._billing.start()
        if self._halt not in self.stamps.listeners:
            self.stamps.listeners.append(self._halt)
        record = await self._session.register(
            address=self.address,
            zone=self.zone,
            version=__version__,
            features_min=FIRST,
            features_max=LEVEL,
            host=self._host,
            token_prefixes=self.authorizer.token_prefixes,
            claim=self._claim,
            check=check,
        )
        if self.checkups is not None:
            self.checkups.start()
        return record

    def refuse_assignments(self) -> None:
        """Accept no further pchannels, and tell the coordinator that this node stops."""
        self._statuses.is_stopping = True
        self._statuses.wake()

    async def release_all(self) -> None:
        """Release all pchannels gracefully, and accept no others."""
        self.refuse_assignments()
        for owner in list(self._owners.values()):
            owner.release(max(owner.machine.wanted, owner.machine.term))
        for owner in list(self._owners.values()):
            await owner.rested()

    async def stop(self) -> None:
        """Release all pchannels gracefully, then end the node's session for good."""
        await self.release_all()
        await self._close_owners()
        await self._session.stop()
        await self._context.disks.stop()

    async def abandon(self) -> None:
        """Stop at once without releasing anything or notifying the coordinator, as in a crash."""
        self._statuses.is_stopping = True
        await self._session.abandon()
        await self._close_owners()

    async def _close_owners(self) -> None:
        if self.checkups is not None:
            await self.checkups.stop()
        await self._dead_letters.close()
        await self._parts.close()
        await self._new_subscriptions.close()
        await self._billing.stop()
        for owner in list(self._owners.values()):
            await owner.close()
        self._owners.clear()
        await asyncio.gather(*self._forgetting, return_exceptions=True)
        await self.transactions.close()
        await self._children.close()

    def _halt(self) -> None:
        for owner in list(self._owners.values()):
            owner.halt(self.stamps.problem)

    def _record_changed(self, record: NodeRecord) -> None:
        _log.info("node %s: draining=%s frozen=%s", self.node, record.draining, record.frozen)

    def _session_lost(self, reason: str) -> None:
        _log.error(
            "node %s keeps serving until it is fenced, but stops sending heartbeats: %s",
            self.node,
            self.obstacle or reason,
        )
        self.lost.set()

    # --- HandlerService ---

    async def produce(self, stream: Stream[frames.ProduceDown, frames.ProduceUp]) -> None:
        """Serve one Produce stream until it ends. Raises: Refused: MOVED."""
        hello = await stream.receive()
        if hello is None:
            return
        if not isinstance(hello, frames.ProduceHello):
            raise _no_hello(hello)
        memory = None
        if isinstance(stream, ReservingStream):
            memory = FrameReservation(self.memory, PRINCIPAL.get().host, stream.cut)
            stream.reserve_from(memory)
        await self._serve(hello, stream, partial(ProduceStream, memory=memory), ForwardingProduce)

    async def consume(self, stream: Stream[frames.ConsumeDown, frames.ConsumeUp]) -> None:
        """Serve one Consume stream until it ends. Raises: Refused: MOVED."""
        hello = await stream.receive()
        if hello is None:
            return
        if not isinstance(hello, frames.ConsumeHello):
            raise _no_hello(hello)
        if isinstance(stream, PublicStream) and stream.is_foreign:
            hello = as_foreign(hello)
        served = partial(ConsumeStream, instance=hello.instance)
        await self._serve(hello, stream, served, ForwardingConsume)

    async def serve_workers(self, stream: Stream[work_frames.WorkDown, work_frames.WorkUp]) -> None:
        """Serve one Work stream until it ends. Raises: Refused: MOVED."""
        hello = await stream.receive()
        if hello is None:
            return
        if not isinstance(hello, work_frames.WorkHello):
            raise _no_hello(hello)
        await self._serve(hello, stream, WorkStream, ForwardingWork)

    async def handle[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a unary request of the HandlerService."""
        return await self._answer(request)

    def part_memory(self) -> AbstractAsyncContextManager[None]:
        """See ``PartServer``."""
        return self.memory.reserve(Purpose.SNAPSHOTS, LARGE_COPIES * OBJECT_BYTES)

    # --- ManagerService ---

    async def status(self, stream: Stream[frames.NodeStatus, frames.WatchStatus]) -> None:
        """Serve one Status stream until it ends."""
        await self._statuses.serve(stream)

    async def manage[Reply](self, request: Request[Reply]) -> Reply:
        """Answer a unary request of the ManagerService."""
        return await self._answer(request)

    # --- internals ---

    async def _serve(
        self,
        hello: Hello,
        stream: Stream[Any, Any],
        served: Callable[..., ProduceStream | ConsumeStream | WorkStream],
        forwarding: type[ForwardingProduce | ForwardingConsume | ForwardingWork],
    ) -> None:
        """Serve a stream, and forward for a client that does not know all splits of the log."""
        await self.scheduler.turn(Kind.LOGIN, STREAM_US)
        leader = self._leader_for(hello)
        if hello.splits >= len(leader.sequencer.fold.ceded):
            await served(leader, stream).run()
        else:
            wrapper = forwarding(leader, self._children, hello, stream)
            await wrapper.serve(served(leader, cast("Stream[Any, Any]", wrapper)).run())

    async def _answer[Reply](self, request: Request[Reply]) -> Reply:
        try:
            return await self._reply_to(request)  # type: ignore[return-value]  # of the request's type
        except WoodpeckerError as error:
            raise Refused(refusal_from(error)) from error

    async def _reply_to(self, request: Request[object]) -> object:
        match request:
            case requests.Assign():
                return self._assign(request)
            case requests.Release():
                return self._release(request)
            case requests.GetReadPoints():
                return await read_points(self.leader_of, request)
            case PutPart() | GetPart():
                return await self._parts.answer(request)
            case SplitLog():
                return await self._split(request)
            case requests.DescribeTransaction():
                leader = self.leader_of(request.pchannel)
                return await find_outcome(leader, self._children, request)
        if isinstance(request, TxnRequest):
            if not ChannelAuthorizer(self._context.authorizer).is_member:
                raise members_only()
            return await self.transactions.answer(request)
        return await self._reply_of_leader(request)

    def _child_for(self, request: Request[object]) -> str | None:
        """Return the child that must answer, if the request is about a ceded partition [C207]."""
        vcid, pchannel = getattr(request, "vcid", 0), getattr(request, "pchannel", "")
        if not (vcid and pchannel):
            return None
        leader = self.leader_of(pchannel, getattr(request, "term", None))
        return leader.sequencer.fold.child_for(vcid)

    async def _reply_of_leader(self, request: Request[object]) -> object:
        if child := self._child_for(request):
            return await self._children.call(child, request)
        if isinstance(request, requests.AppendControl):
            return await self._control(request)
        if isinstance(request, ScrubLog):
            leader = self.leader_of(request.pchannel)
            state = self._owners[request.pchannel].scrub(request)
            if not (state.obstacle or state.is_needed):
                # A successor may have deleted a channel that this leader knows nothing of.
                await leader.prove()
            return state
        if isinstance(request, PartitionRequest):
            return await PartitionRequests(self.leader_of(request.pchannel)).answer(request)
        if isinstance(request, CommitMirrored | ListCopiedGroups):
            return await self._mirrored_groups.answer(self.leader_of(request.pchannel), request)
        if isinstance(request, QueueRequest):
            leader = self.leader_of(request.pchannel)
            return await QueueRequests(leader, self._dead_letters).answer(request)
        if type(request) not in _ANSWERS:
            text = f"{type(request).__name__} is not known here"
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
        name = request.pchannel  # type: ignore[attr-defined]  # all of these have one
        leader = self.leader_of(name)
        channel_authorizer = ChannelAuthorizer(self._context.authorizer)
        await channel_authorizer.look_up(
            self.catalog, leader.sequencer.fold, getattr(request, "vcid", 0)
        )
        await self._redrives.check(channel_authorizer, request, leader.sequencer.fold)
        if (
            isinstance(request, requests.CommitCursor | requests.DeleteCursor)
            and logs_in(request.cursor)
            and (
                denial := channel_authorizer.problem(
                    Action.TRIM, leader.sequencer.fold, request.vcid
                )
            )
        ):
            raise Refused(denial)
        reply = await _ANSWERS[type(request)](leader, request)
        channel_authorizer.note_done(request, leader.sequencer.fold)
        self._note_subscription(leader, request, reply)
        return channel_authorizer.visible(request, reply, leader.sequencer.fold)

    def _note_subscription(self, leader: PchannelLeader, request: object, reply: object) -> None:
        """Have the coordinator check a subscription that this request may have created."""
        fold = leader.sequencer.fold
        match request, reply:
            case requests.OpenCursor(attach=True, vcid=vcid), requests.CursorState() as state:
                # A new subscription begins just above the generations of deleted ones [C21].
                may_be_new = state.generation <= fold.subscriptions.deleted_generation + 1
            case work_frames.OpenShared(start=Start(), vcid=vcid), _:
                may_be_new = True
            case _:
                return
        if may_be_new and (channel := fold.vchannels.get(vcid)) is not None:
            self._new_subscriptions.note(vcid, channel.name)

    async def _control(self, request: requests.AppendControl) -> requests.ControlWritten:
        leader, channel_authorizer = (
            self.leader_of(request.pchannel, request.term),
            ChannelAuthorizer(self._context.authorizer),
        )
        await channel_authorizer.look_up(self.catalog, leader.sequencer.fold, request.vcid)
        channel_authorizer.check(request, leader.sequencer.fold)
        written = await append_control(leader, request)
        channel_authorizer.note_done(request, leader.sequencer.fold)
        return written

    def _assign(self, request: requests.Assign) -> frames.PchannelStatus:
        """Record the assignment and return the current status without waiting for the opening."""
        self._check_incarnation(request.incarnation)
        if self._statuses.is_stopping:
            raise Refused(moved(f"node {self.node} is shutting down"))
        owner = self._owners.get(request.pchannel)
        if owner is None:
            self._forget_unknown()
            blocked = partial(blocked_letters, self._dead_letters)
            owner = PchannelOwner(
                self._context, request.pchannel, request.log, self._owner_changed, blocked
            )
            self._owners[request.pchannel] = owner
        owner.assign(request.term)
        return owner.status

    def _forget_unknown(self) -> None:
        """Discard the owners of pchannels that do not exist, so mistaken requests leak nothing."""
        for name, owner in list(self._owners.items()):
            if owner.is_unknown:
                del self._owners[name]
                self._forgetting.background(owner.close(), f"forget {name}")

    def _release(self, request: requests.Release) -> frames.PchannelStatus:
        self._check_incarnation(request.incarnation)
        owner = self._owners.get(request.pchannel)
        if owner is None:
            return frames.PchannelStatus(
                pchannel=request.pchannel, term=request.term, state=State.CLOSED
            )
        owner.release(request.term)
        return owner.status

    async def _split(self, request: SplitLog) -> requests.Done:
        leader = self.leader_of(request.pchannel, request.term)
        await self._owners[leader.name].split(request.portions)
        return requests.Done()

    def _check_incarnation(self, incarnation: str) -> None:
        if incarnation != self.incarnation:
            text = f"node {self.node} has restarted, and the request was for its previous process"
            raise Refused(moved(text))

    def _leader_for(self, hello: Hello) -> PchannelLeader:
        if hello.incarnation != self.incarnation:
            raise Refused(moved(f"node {self.node} has restarted: request a newer map"))
        return self.leader_of(hello.pchannel, hello.term)

    def leader_of(self, pchannel: str, term: int | None = None) -> PchannelLeader:
        """Return the pchannel's leader, which must be in ``term`` if one is given.

        Raises: Refused (MOVED).
        """
        if self.stamps.problem:
            raise Refused(moved(self.stamps.problem))
        owner = self._owners.get(pchannel)
        leader = None if owner is None else owner.serving
        if owner is None or leader is None or leader.refusal is not None:
            known = 0 if owner is None else owner.machine.wanted
            raise Refused(moved(f"{pchannel} is not served by node {self.node} now", term=known))
        if term is not None and term != leader.term:
            text = f"{pchannel} is served by node {self.node} under term {leader.term}, not {term}"
            raise Refused(moved(text, term=leader.term))
        return leader


def _tail_budget(settings: StreamSettings, observer: Observer, runtime: Runtime) -> TailBudget:
    ephemeral_bytes = int(settings.tail_bytes * settings.ephemeral_share)
    rounds_bytes = most_uploads(settings) * settings.archive_object_bytes
    memory = MemoryBudget(
        settings.budget_bytes, rounds_bytes=rounds_bytes, now_ms=runtime.monotonic_ms
    )
    return TailBudget(settings.tail_bytes, ephemeral_bytes, observer, memory)


def _no_hello(frame: object) -> Refused:
    text = f"a stream begins with its Hello, not with {type(frame).__name__}"
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
