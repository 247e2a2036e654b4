"""Wires together everything that a coordinator does while it leads."""

import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import InvalidRequest, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.observability.names import Gauge
from woodpecker.streaming import requests
from woodpecker.streaming.codec.records import POLICY
from woodpecker.streaming.coordinator.assigning import Assigner
from woodpecker.streaming.coordinator.balancing import Balancer
from woodpecker.streaming.coordinator.broadcasting import BroadcastManager
from woodpecker.streaming.coordinator.budgeting import Budgeter
from woodpecker.streaming.coordinator.channels import ChannelManager
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.cutting import Cuts
from woodpecker.streaming.coordinator.discovering import Publisher
from woodpecker.streaming.coordinator.erasing import Erasures
from woodpecker.streaming.coordinator.examining import Examiner
from woodpecker.streaming.coordinator.forgetting import Forgetter
from woodpecker.streaming.coordinator.holds import Holds
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.coordinator.operating import Operations
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.coordinator.rebalancing import Rebalancer
from woodpecker.streaming.coordinator.replicas.service import Replicas
from woodpecker.streaming.core.cluster.election import is_uncontested
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.core.cluster.health import HealthReport
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import Assignment, PchannelRecord, Policy
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.frames import Report
from woodpecker.streaming.metadata.notes import ServiceNotes
from woodpecker.streaming.metadata.store import Stored
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.backup import AdoptRestore, BeginRestore, FinishRestore
from woodpecker.streaming.requests.broadcasts import CheckBroadcast, SendBroadcast
from woodpecker.streaming.requests.finishing import FinishChannel
from woodpecker.streaming.requests.keys import AgreeOnKeys
from woodpecker.streaming.requests.mirror import PromoteMirror, RevertMirror
from woodpecker.streaming.requests.modes import CheckMode
from woodpecker.streaming.requests.retention import (
    GetDefaultRetention,
    SetDefaultRetention,
)
from woodpecker.streaming.requests.splits import Rebalance

# A store may stay at an older level for months, and each look at it costs a request.
LEVEL_MS = 30_000.0
GAUGES_MS = 5_000.0
# These loops end their jobs for good when they end, so only a new term can start them again.
RUN_ONCE = frozenset({"nodes", "assignment", "channels", "broadcasts", "replicas"})
BROADCAST_STATES = ("waiting", "pending", "parked")

Handler = Callable[[Any], Awaitable[Any]]

_log = logging.getLogger("woodpecker.streaming")


class CoordinatorTerm:
    """Runs the background tasks and request handlers of a coordinator for one term.

    It starts from the metadata store alone, and keeps no state that its successor would need. Stop
    it once ``context.on_deposed`` has been called. Use it on one event loop.
    """

    def __init__(self, context: CoordinatorContext) -> None:
        self._context = context
        self._runtime = context.runtime
        self.epoch = context.epoch
        self.may_decide = context.may_decide
        self.publisher = Publisher(context.runtime, context.epoch, self._report)
        self.membership = Membership(context, self._look_at, self._hear_health)
        self.balancer = Balancer(context, self.membership)
        self.examiner = Examiner(context, self.membership, lambda: self.balancer.level)
        self.pchannels = Pchannels(context, self._adopt, self._fit_nodes, self._note_splits)
        self.assigner = Assigner(
            context, self.membership, self.balancer, self.publisher, self.pchannels
        )
        self.forgetter = Forgetter(context, self.membership, self.assigner.records)
        self._budgeter = Budgeter(
            context.runtime,
            self.membership,
            self.pchannels,
            self.assigner.records,
        )
        owners = Owners(context, self.assigner.record, lambda: self.pchannels.holders)
        self.channels = ChannelManager(
            context,
            owners,
            self.assigner.records,
            self.pchannels,
            self.publisher.announce_growth,
            zone_of=self.balancer.zone_of,
            bytes_s=self.balancer.bytes_s,
            drop_snapshots=self._drop_snapshots,
            level=lambda: self.balancer.level,
        )
        catalog = self.channels.catalog
        self.replicas = Replicas(
            context,
            catalog,
            owners,
            Holds(catalog, owners),
            self.membership.quotas,
            self.membership.all_statuses,
            self.publisher.connections,
        )
        self.broadcasts = BroadcastManager(context, owners)
        self.erasures = Erasures(
            context, owners, self.channels, self.replicas, self.broadcasts, self._level
        )
        self._cuts = Cuts(context, owners, self.assigner.records, self.membership.is_writing)
        self.rebalancer = Rebalancer(
            context,
            self.membership,
            self.balancer,
            self.assigner,
            self.pchannels,
            self.channels.catalog,
        )
        self.handlers = self._handlers()
        self._scope = Scope(self._runtime, on_failure=self._step_down)

    def _handlers(self) -> Mapping[type[Request[Any]], Handler]:
        operations = Operations(
            self._context,
            self.membership,
            self.assigner,
            self.balancer,
            self.rebalancer,
            self.examiner,
            lambda: self.erasures.fault,
            self.channels.census,
        )
        return {
            requests.Locate: self.channels.locate,
            requests.ListChannels: self.channels.list,
            requests.SyncCatalog: self._sync_catalog,
            requests.CreateChannel: self.channels.create,
            requests.ChangeChannel: self.channels.change,
            requests.DeleteChannel: self.erasures.delete,
            requests.ScopeSubscription: self.channels.scope,
            requests.AlignTicks: self.channels.align_ticks,
            FinishChannel: partial(self.channels.finish, self.broadcasts.gate),
            AgreeOnKeys: self.channels.agree_on_keys,
            CheckMode: self.channels.modes.check,
            AdoptRestore: self.channels.adopt_restore,
            BeginRestore: self.channels.begin_restore,
            FinishRestore: self._finish_restore,
            PromoteMirror: self._stamped(self.channels.promote),
            RevertMirror: self._stamped(self.channels.revert),
            requests.DescribeCluster: operations.describe,
            requests.Move: operations.move,
            requests.Freeze: operations.freeze,
            requests.Drain: operations.drain,
            requests.SetPolicy: operations.set_policy,
            requests.AddPchannels: self._add_pchannels,
            Rebalance: self.rebalancer.rebalance,
            GetDefaultRetention: self.channels.defaults.get,
            SetDefaultRetention: self._stamped(self._set_default),
            requests.Broadcast: self.broadcasts.broadcast,
            SendBroadcast: self.broadcasts.broadcast,
            CheckBroadcast: self.broadcasts.check,
            requests.GetBroadcast: self.broadcasts.get,
            requests.ListBroadcasts: self.broadcasts.list,
            requests.ResumeBroadcast: self.broadcasts.resume,
            **self.replicas.handlers,
        }

    def _stamped(self, handler: Handler) -> Handler:
        """Refuse a change of old metadata, and stamp any other before it is confirmed [C450]."""

        async def handle(request: Request[Any]) -> object:
            await self._context.stamps.check()
            reply = await handler(request)
            await self._context.stamps.stamp()
            return reply

        return handle

    async def _set_default(self, request: SetDefaultRetention) -> object:
        """Confirm a default only once it is noted, or a repair would bring back the last [C602]."""
        context = self._context
        reply = await self.channels.defaults.set(request)
        try:
            await ServiceNotes(context.records, context.stamps, context.runtime).update()
        except (InvalidRequest, Unavailable) as error:
            raise OutcomeUnknown(f"the default is set, but could not be noted: {error}") from error
        return reply

    async def _finish_restore(self, request: FinishRestore) -> requests.Channel:
        channel = await self.channels.finish_restore(request)
        self.replicas.notice(channel.vcid)
        return channel

    async def _drop_snapshots(self, vcid: int) -> None:
        await self.replicas.drop(vcid)

    async def _level(self) -> int:
        """Return the feature level, which an operator may just have raised. Raises: Unavailable."""
        if self.balancer.level < LEVEL:
            await self.rebalancer.follow_level()
        return self.balancer.level

    def missing_nodes(self) -> int:
        """Return how many more nodes are expected than are alive."""
        expected = self.balancer.policy.expected_nodes or self._context.settings.expected_nodes
        return max(0, expected - self.membership.standings()[NodeHealth.LIVE])

    def may_describe(self) -> bool:
        """Return whether members may get the catalog from memory, even while etcd is down."""
        if self.may_decide():
            return True
        now_ms = self._context.runtime.monotonic_ms()
        nodes = [node for node in self.membership.fleet.nodes.values() if node.record.is_up]
        heard = sum(node.is_heard(now_ms) for node in nodes)
        return self._context.records.store.can_announce and is_uncontested(heard, len(nodes))

    async def _sync_catalog(self, request: requests.SyncCatalog) -> requests.CatalogChanges:
        return await self.channels.catalog.sync(request, may_describe=self.may_describe())

    def start(self) -> None:
        """Start all background tasks."""
        loops: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {
            "settings": self._read_settings,
            "pchannels": self.pchannels.run,
            "nodes": self.membership.run,
            "health": self.examiner.run,
            "departures": self.forgetter.run,
            "budget": self._budgeter.run,
            "map": self.publisher.run,
            "assignment": self.assigner.run,
            "channels": self.channels.run,
            "expiry": self.channels.expiries.run,
            "broadcasts": self.broadcasts.run,
            "replicas": self.replicas.run,
            "adoption": partial(self.replicas.adopting.run, self.membership.all_statuses),
            "rebalancing": self.rebalancer.run,
            "erasures": self.erasures.run,
            "cuts": self._cuts.run,
            "gauges": self._show_gauges,
        }
        for name, work in loops.items():
            if name in RUN_ONCE:
                self._scope.background(work(), f"coordinator {self.epoch}: {name}")
            else:
                self._scope.loop(work, f"coordinator {self.epoch}: {name}")

    def _step_down(self, error: Exception) -> None:
        self._context.on_deposed(f"internal error: {error!r}")

    async def stop(self) -> None:
        """End the clients' streams and stop all background tasks."""
        self.publisher.end()
        try:
            await self._scope.close()
        finally:
            await self.rebalancer.stop()

    async def _show_gauges(self) -> None:
        try:
            while True:
                self._gauges()
                await self._runtime.sleep_ms(GAUGES_MS)
        finally:
            self._gauges(is_over=True)

    def _gauges(self, *, is_over: bool = False) -> None:
        """Update the gauges. Those that only a leading coordinator knows are 0 after the term."""
        gauge = self._context.observer.gauge
        gauge(Gauge.STREAM_LEADER, not is_over and self.may_decide())
        gauge(Gauge.STREAM_FOLLOWERS, self.publisher.streams)
        states = self.assigner.states()
        unassigned = states.total() - states[Assignment.ASSIGNED]
        gauge(Gauge.STREAM_UNASSIGNED, 0 if is_over else unassigned)
        gauge(Gauge.STREAM_BROADCASTS_EXPIRING, 0 if is_over else self.broadcasts.expiring)
        gauge(Gauge.STREAM_TOMBSTONES, 0 if is_over else self.channels.sweeper.waiting)
        gauge(Gauge.STREAM_ERASURES, 0 if is_over else self.erasures.waiting)
        gauge(Gauge.STREAM_ERASURE_AGE, 0 if is_over else self.erasures.waited_ms)
        counts = (
            (Gauge.STREAM_ASSIGNMENTS, "state", Assignment, states),
            (Gauge.STREAM_NODES, "standing", NodeHealth, self.membership.standings()),
            (Gauge.STREAM_BROADCASTS, "state", BROADCAST_STATES, self.broadcasts.states()),
        )
        for name, label, values, count in counts:
            for value in values:
                gauge(name, 0 if is_over else count[value], **{label: value})

    async def _read_settings(self) -> None:
        """Load the stored policy, and follow the feature level. The defaults apply until then."""
        backoff = Backoff(self._runtime)
        while True:
            try:
                self.balancer.policy = (await self._context.records.load(POLICY)).record or Policy()
                await self.rebalancer.follow_level()
            except WoodpeckerError as error:
                _log.debug("policy cannot be read: %s", error)
                await backoff.pause()
                continue
            break
        self.balancer.has_settings = True
        while True:
            await self._runtime.sleep_ms(LEVEL_MS)
            if self.balancer.level < LEVEL:
                with suppress(WoodpeckerError):
                    await self.rebalancer.follow_level()

    def _fit_nodes(self) -> int:
        return len(self.membership.fit(self.balancer.level))

    def _adopt(self, stored: Stored[PchannelRecord]) -> None:
        self.assigner.adopt(stored)

    def _note_splits(self, before: Holders) -> None:
        cessions = self.pchannels.holders.cessions
        self.publisher.show_splits(cessions)
        self.balancer.note_splits(cessions[len(before.cessions) :])
        self.channels.note_splits(before)
        self.assigner.look_at(None)

    def _report(self, report: Report) -> None:
        self.assigner.report(report)

    def _hear_health(self, report: HealthReport) -> None:
        self.examiner.hear(report)

    def _look_at(self, pchannel: str | None) -> None:
        self.assigner.look_at(pchannel)

    async def _add_pchannels(self, request: requests.AddPchannels) -> requests.Done:
        await self.pchannels.add(request.count)
        return requests.Done()
