"""Carries out the plans of ``core/cluster/rebalancing.py``, on request or when they are due."""

import asyncio
import logging
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.coordinator.assigning import Assigner
from woodpecker.streaming.coordinator.balancing import Balancer
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.cluster import rebalancing, spreading
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.core.cluster.load_reports import HotPartition, PastRebalance
from woodpecker.streaming.core.cluster.rebalancing import LogLoad, Vcids
from woodpecker.streaming.core.cluster.traffic import load_of
from woodpecker.streaming.core.records import Life, PchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.splits.layout import MOST_SPLITS
from woodpecker.streaming.core.splits.slots import Holders
from woodpecker.streaming.metadata.features import find_level
from woodpecker.streaming.requests.splits import (
    Portion,
    Rebalance,
    RebalancePlan,
    RebalanceStep,
    SplitLog,
)

LOGS_AT_ONCE = 8
LOOK_MS = 1_000.0
POLL_MS = 50.0
NEW_NODES_WAIT_MS = 2_000.0
SPLIT_TIMEOUT_MS = 90_000
OPEN_TIMEOUT_MS = 60_000.0
PLAN_AGAIN_MS = 10_000.0
ASKED = "an operator had asked for it"

_log = logging.getLogger("woodpecker.streaming")


@dataclass(frozen=True, slots=True, kw_only=True)
class Advice:
    """Why an operator should rebalance an uneven load, or why that is no use."""

    text: str = ""
    hot_partitions: Sequence[HotPartition] = ()
    needs_more_logs: bool = False


class Rebalancer:
    """Runs one plan at a time. Use it on one event loop.

    A plan is not stored. Each of its steps happens entirely or not at all, so the next coordinator
    has nothing to repair, and can make a new plan for the rest.

    Attributes:
        fault: what the last run left undone and why, or "".
        last: the last run that changed something.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        membership: Membership,
        balancer: Balancer,
        assigner: Assigner,
        pchannels: Pchannels,
        catalog: ChannelCatalog,
    ) -> None:
        self.fault = ""
        self.last: PastRebalance | None = None
        self._watch = spreading.Watch()
        self._context = context
        self._runtime = context.runtime
        self._membership = membership
        self._balancer = balancer
        self._assigner = assigner
        self._pchannels = pchannels
        self._catalog = catalog
        self._vcids: tuple[Holders, Mapping[str, Vcids]] | None = None
        catalog.watchers.append(self._forget_vcids)
        self._asked: RebalancePlan | None = None  # the running plan, if it is an operator's
        self._scope = Scope(self._runtime)
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._latest, self._planned_ms = RebalancePlan(steps=(), processes=()), -math.inf

    @property
    def is_running(self) -> bool:
        """Whether a plan is being carried out."""
        return self._task is not None and not self._task.done()

    async def stop(self) -> None:
        """Begin no further step."""
        self._is_stopped = True
        await self._scope.close()

    async def run(self) -> None:
        """Start the plans that become due, until cancelled."""
        while True:
            await self._runtime.sleep_ms(LOOK_MS)
            self._look()

    def advice(self) -> Advice:
        """Explain an uneven load."""
        text = rebalancing.imbalance(
            self._by_node(self._balancer.bytes_s), self._by_node(self._balancer.request_us)
        )
        if not (text or self._watch.strained) or self._obstacle():
            return Advice()
        # Brokers describe the cluster often, and a plan visits every partition.
        if (now_ms := self._runtime.monotonic_ms()) >= self._planned_ms + PLAN_AGAIN_MS:
            self._latest, self._planned_ms = self._plan(), now_ms
        if rebalancing.evens_traffic(self._latest.processes):
            return Advice(text=text)
        return Advice(
            hot_partitions=self._latest.hot_partitions if text else (),
            needs_more_logs=self._latest.needs_more_logs,
        )

    async def rebalance(self, request: Rebalance) -> RebalancePlan:
        """Make a plan and start it, or return the one that is running.

        Raises: Refused (LATER), Unavailable, InvalidRequest: nothing was started.
        """
        await self._catalog.wait_loaded()
        await self.follow_level()
        # The process that the operator has just added may not have been noticed yet.
        await self._membership.look()
        await self._wait_until(self._membership.has_heard_all, NEW_NODES_WAIT_MS)
        if self._asked is not None:
            return self._asked
        if obstacle := self._obstacle():
            text = f"{obstacle}, so nothing was planned: see `woodpecker cluster status`"
            raise Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=500))
        plan = self._plan(is_bounded=not request.more_logs)
        if not request.dry_run:
            self._start(plan.steps, ASKED, is_chosen=request.more_logs)
            self._asked = plan if plan.steps else None
        return plan

    async def follow_level(self) -> None:
        """Put the store's feature level into force. Raises: Unavailable."""
        self._balancer.level = await find_level(self._context.records)

    # --- planning ---

    def _look(self) -> None:
        now_ms, balancer = self._runtime.monotonic_ms(), self._balancer
        lives = [(life.node, life.incarnation) for life in self._membership.fit(balancer.level)]
        self._watch = spreading.with_members(self._watch, lives, now_ms)
        if len(lives) < 2 or self._obstacle() or not self._catalog.is_loaded:
            return
        loads = self._by_node(
            lambda record: load_of(balancer.bytes_s(record), balancer.request_us(record))
        )
        partitions = self._by_node(balancer.partitions)
        self._watch = spreading.with_load(self._watch, partitions, loads, now_ms)
        is_lagging = any(map(balancer.is_lagging, self._assigner.records().values()))
        if is_lagging or not (balancer.policy.balance and self._context.may_decide()):
            return
        if spreading.waits_for_clients(self._watch, self._membership.crowded_ms, now_ms):
            return
        settings = self._context.settings
        self._watch, occasion = spreading.due(
            self._watch, now_ms, settings.balance_interval_ms, settings.settle_ms
        )
        if occasion is not None:
            self._act_on(occasion, now_ms)

    def _act_on(self, occasion: spreading.Occasion, now_ms: float) -> None:
        most_splits = self._splits_left() if self._may_split_unasked() else 0
        logs, zones = self._logs(), self._balancer.zones()
        full = [node for node in occasion.nodes if self._membership.overload(node)]
        steps, reason = spreading.steps_for(occasion, logs, zones, most_splits, full)
        self._watch, steps = spreading.paced(self._watch, occasion, steps, logs, now_ms, full)
        self._start(steps, reason)

    def _may_split_unasked(self) -> bool:
        """Return whether logs may be split without a request.

        A split is permanent, so it is not made against the operator's settings, or while a sick
        member distorts the load. The leaders themselves refuse a split during a backup.
        """
        fleet, standing = self._membership.fleet, self._membership.standing
        has_sick = any(
            fleet.sickness(name) and standing(name, node.record.incarnation) is not NodeHealth.GONE
            for name, node in fleet.nodes.items()
        )
        is_fixed = self._context.settings.pchannels is not None
        return self._balancer.has_settings and not (is_fixed or has_sick)

    def _splits_left(self) -> int:
        return MOST_SPLITS - len(self._pchannels.holders.cessions)

    def _by_node(self, measure: Callable[[PchannelRecord], float]) -> dict[str, float]:
        """Add up a measure of the logs for each fit node, without visiting any partition."""
        totals = dict.fromkeys(self._nodes(), 0.0)
        for record in self._assigner.records().values():
            if record.owner is not None and record.owner.node in totals:
                totals[record.owner.node] += measure(record)
        return totals

    def _nodes(self) -> list[str]:
        return [life.node for life in self._membership.fit(self._balancer.level)]

    def _obstacle(self) -> str:
        if self._is_stopped or not (self._pchannels.is_loaded and self._balancer.is_settled):
            return "the coordinator is changing"
        if self.is_running:
            return "the cluster is rebalancing itself"
        for name in self._assigner.records():
            if not self._assigner.is_steady(name):
                return f"log {name} is being split or has no leader"
        return ""

    def _forget_vcids(self, _: object) -> None:
        self._vcids = None

    def _vcids_by_log(self) -> Mapping[str, Vcids]:
        """Visit the channels only if any has changed, because an uneven load is planned for often."""
        holders = self._pchannels.holders
        if self._vcids is not None and self._vcids[0] is holders:
            return self._vcids[1]
        vcids: dict[str, list[int]] = defaultdict(list)
        for channel in self._catalog.channels.values():
            if channel.state is Life.ACTIVE:
                vcids[holders.of(channel.pchannel, channel.vcid)].append(channel.vcid)
        found = {name: Vcids(some) for name, some in vcids.items()}
        # Loading the catalog calls no watcher.
        self._vcids = (holders, found) if self._catalog.is_loaded else None
        return found

    def _logs(self) -> dict[str, LogLoad]:
        vcids = self._vcids_by_log()
        return {
            name: LogLoad(
                node=record.owner.node,
                vcids=vcids.get(name, ()),
                rates=self._balancer.rates(record),
                is_own=record.is_own,
                mode=record.mode,
            )
            for name, record in self._assigner.records().items()
            if record.owner is not None
        }

    def _plan(self, *, is_bounded: bool = True) -> RebalancePlan:
        logs, nodes, zones = self._logs(), self._nodes(), self._balancer.zones()
        steps = free = rebalancing.plan(logs, nodes, zones, self._splits_left(), is_bounded=False)
        if is_bounded and _splits_in(free):
            steps = rebalancing.plan(logs, nodes, zones, self._splits_left())
        # Moving only empty logs changes no load, so that is left to the automatic plans.
        if not any(step.partitions or logs[step.pchannel].coordination_us for step in steps):
            steps = []
        return RebalancePlan(
            steps=steps,
            processes=rebalancing.shares(logs, nodes, steps),
            added_per_month=rebalancing.added_per_month(self._membership.bill(), steps),
            hot_partitions=self._hot_partitions(logs, nodes),
            needs_more_logs=_splits_in(free) > _splits_in(steps)
            and spreading.stays_uneven(steps, logs, nodes),
        )

    def _hot_partitions(
        self, logs: Mapping[str, LogLoad], nodes: Sequence[str]
    ) -> list[HotPartition]:
        hot = rebalancing.hot_slots(logs, nodes)
        records = (
            {channel.vcid: channel for channel in self._catalog.channels.values()} if hot else {}
        )
        return [
            HotPartition(
                channel=record.topic or record.name,
                partition=int(record.name.rpartition(":")[2]) if record.topic else 0,
                node=logs[name].node,
                bytes_s=round(rate.bytes_s),
            )
            for name, rate in hot
            if (record := records.get(rate.vcid)) is not None
        ]

    # --- running ---

    def _start(
        self, steps: Sequence[RebalanceStep], reason: str, *, is_chosen: bool = False
    ) -> None:
        # A command that has just failed must still find its fault.
        if steps or reason == ASKED:
            self.fault = ""
        if steps:
            running = self._run(steps, reason, is_chosen=is_chosen)
            self._task = self._scope.background(running, "rebalance")

    async def _run(self, steps: Sequence[RebalanceStep], reason: str, *, is_chosen: bool) -> None:
        by_log = [list(some) for _, some in groupby(steps, lambda step: step.pchannel)]
        records, joined = self._assigner.records(), self._watch.joined
        added = _splits_in([step for step in steps if not records[step.pchannel].mode])
        try:
            # This comes first, so that the new logs are never slowed, even after a crash.
            if is_chosen and added:
                await self._pchannels.choose_more(added)
            faults = await in_pool(self._change_log, by_log, LOGS_AT_ONCE)
            self.fault = "; ".join(filter(None, faults))
            results = zip(by_log, faults, strict=True)
            self._report([step for some, fault in results if not fault for step in some], reason)
        except WoodpeckerError as error:
            self.fault = str(error)
        except Exception as error:
            self.fault = f"internal error: {error!r}"
            raise
        finally:
            self._asked, self._planned_ms = None, -math.inf
        if self.fault:
            _log.warning("rebalancing has left something undone: %s", self.fault)
        # The failure of a plan for other members says nothing about the next one.
        if self.fault and self._watch.joined == joined:
            self._watch = spreading.failed(self._watch, self._runtime.monotonic_ms())

    def _report(self, done: Sequence[RebalanceStep], reason: str) -> None:
        changes = [f"{'split' if step.slots else 'moved'} {step}" for step in done]
        for change in changes:
            _log.info("%s, because %s", change, reason)
        if changes:
            at_ms = self._runtime.now_us() // 1000
            self.last = PastRebalance(at_ms=at_ms, reason=reason, changes=changes)

    async def _change_log(self, steps: Sequence[RebalanceStep]) -> str:
        """Carry out the steps of one log. Return what went wrong, or ""."""
        name = steps[0].pchannel
        older = len(self._pchannels.holders.children(name))
        portions = [Portion(node=step.target, slots=step.slots) for step in steps if step.slots]
        why = await self._split(name, portions) if portions else ""
        target = next((step.target for step in steps if not step.slots), "")
        if target and not why:
            self._assigner.wish(name, target)

        def children() -> Sequence[str]:
            return self._pchannels.holders.children(name)[older:]

        def has_settled() -> bool:
            is_known = not portions or bool(why or children())
            return is_known and all(map(self._assigner.is_steady, (name, *children())))

        if not await self._wait_until(has_settled, OPEN_TIMEOUT_MS):
            return f"some partitions of log {name} have no leader yet"
        if portions and not children():
            return f"the split of log {name} did not finish: {why}"
        owner = self._assigner.records()[name].owner
        if target and (owner is None or owner.node != target):
            return f"log {name} could not be moved to {target}"
        return ""

    async def _split(self, name: str, portions: Sequence[Portion]) -> str:
        """Order a split, and return why it may have failed, or "".

        The order is not repeated in a later term, when its slots may already belong to a child.
        """
        owner = self._assigner.records()[name].owner
        if owner is None:
            return "it has no leader"
        request = SplitLog(pchannel=name, term=owner.term, portions=portions)
        try:
            endpoint = self._context.dialer.endpoint(owner.address)
            await endpoint.call(request, timeout_ms=SPLIT_TIMEOUT_MS)
        except Refused as error:
            return str(error)
        return ""

    async def _wait_until(self, is_done: Callable[[], bool], timeout_ms: float) -> bool:
        until_ms = self._runtime.monotonic_ms() + timeout_ms
        while not is_done() and self._runtime.monotonic_ms() < until_ms:
            await self._runtime.sleep_ms(POLL_MS)
        return is_done()


def _splits_in(steps: Sequence[RebalanceStep]) -> int:
    return sum(bool(step.slots) for step in steps)
