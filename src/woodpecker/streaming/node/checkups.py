"""Gathers a node's evidence for ``core/cluster/sickness.py``, and learns the verdicts."""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from woodpecker.base.runtime.scope import Scope
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.core.cluster.election import NOBODY
from woodpecker.streaming.core.cluster.health import HealthOrders, HealthReport
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.records import CoordinatorRecord
from woodpecker.streaming.frames import WatchStatus
from woodpecker.streaming.metadata.store import Seen
from woodpecker.streaming.node.leader import NodeContext
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.streaming.node.store_probe import StoreProbe
from woodpecker.streaming.reachability import LinkProbe

CHECK_MS = 1_000.0
STALLED_MS = 3_000
# The pause between probes while they pass, although the node's work is stalled.
RECHECK_MS = 5_000.0
ETCD_CHECK_MS = 10_000.0
FLOOD_BYTES_S, FLOOD_LAG_MS, FLOOD_MEMORY_MS = 2 << 20, 1_000, 10_000.0
# A node is short of CPU time if most of its recent checks began this late.
LATE_MS, RECENT_CHECKS = 100.0, 7
# A coordinator repeats its orders every five seconds.
UNWATCHED_MS = 15_000.0
RECONNECT_MS = 5_000.0  # a new or returning coordinator has reached all nodes by then

_log = logging.getLogger("woodpecker.streaming")


class Checkups:
    """Probes the store and other members, but only while there is a sign of trouble.

    Args:
        has_fault: returns whether the node's heartbeats or openings are failing.
    """

    def __init__(
        self,
        context: NodeContext,
        owners: Mapping[str, PchannelOwner],
        links: LinkProbe,
        has_fault: Callable[[], bool],
    ) -> None:
        self._context = context
        self._runtime = context.runtime
        self._owners = owners
        self._links = links
        self._has_fault = has_fault
        self._scope = Scope(context.runtime)
        self._running: dict[str, asyncio.Task[None]] = {}
        self._store = StoreProbe(context, self._scope)
        self._orders, self._epoch = HealthOrders(), 0
        self._ordered_ms = math.inf  # infinite while no orders are expected
        self._probed_ms = self._flooded_ms = -math.inf
        self._is_etcd_failing = False
        # These are known only while the node has lost contact with somebody.
        self._seen: Seen[CoordinatorRecord] | None = None
        self._coordinator = ""  # the address of a coordinator whose record is fresh
        self._found_ms = self._alive_ms = 0.0

    def start(self) -> None:
        """Start to watch for trouble."""
        self._keep_running("checkups", self._run)
        if self._context.records.store.can_announce:
            self._keep_running("check etcd", self._check_etcd)

    async def stop(self) -> None:
        """Stop all probes."""
        await self._scope.close()

    @property
    def report(self) -> HealthReport:
        """What the next Status frame says."""
        return replace(
            self._store.report,
            is_flooded=self._is_flooded,
            unreached=list(self._links.unreached),
            epoch=self._epoch,
            diagnoses=self._orders.diagnoses,
        )

    @property
    def problem(self) -> str:
        """Why clients should be sent to other members, or ""."""
        if self._sickness:
            return f"this member is sick: {self._sickness}"
        if self._is_cut_off:
            return "the coordinator is running, but this node has no contact with it"
        return ""

    def should_replace(self, epoch: int) -> bool:
        """Return whether that coordinator is sick and has asked for a successor like this one."""
        is_well = not (self._sickness or self._store.report.store_fault)
        return self._orders.take_over and self._epoch == epoch and is_well

    def hear(self, frame: WatchStatus) -> None:
        """Follow the orders of the newest coordinator. An older version cancels all orders."""
        if frame.epoch < self._epoch:
            return
        was_sick = self._sickness
        self._orders, self._epoch = frame.health or HealthOrders(), frame.epoch
        self._ordered_ms = math.inf if frame.health is None else self._runtime.monotonic_ms()
        if self._sickness and not was_sick:
            _log.warning("node %s is not ready, because %s", self._context.node, self.problem)

    @property
    def _sickness(self) -> str:
        member = member_of(self._context.node)
        return next(
            (
                diagnosis.reason
                for diagnosis in self._orders.diagnoses
                if diagnosis.member == member
            ),
            "",
        )

    @property
    def _is_flooded(self) -> bool:
        return self._runtime.monotonic_ms() - self._flooded_ms < FLOOD_MEMORY_MS

    @property
    def _is_unwatched(self) -> bool:
        return self._runtime.monotonic_ms() - self._ordered_ms >= UNWATCHED_MS

    @property
    def _is_cut_off(self) -> bool:
        now_ms = self._runtime.monotonic_ms()
        if not self._coordinator or now_ms - self._found_ms < RECONNECT_MS:
            return False
        missed_ms = now_ms - self._links.unreached.get(self._coordinator, now_ms)
        return self._is_unwatched or missed_ms >= UNWATCHED_MS

    async def _run(self) -> None:
        were_late = deque[bool](maxlen=RECENT_CHECKS)
        while True:
            due_ms = self._runtime.monotonic_ms() + CHECK_MS
            await self._runtime.sleep_ms(CHECK_MS)
            were_late.append(self._runtime.monotonic_ms() - due_ms >= LATE_MS)
            if 2 * sum(were_late) > RECENT_CHECKS:
                self._flooded_ms = due_ms
            self._check_store()
            if self._links.has_doubts:
                self._keep_running("probe links", self._probe_links)
            if self._is_unwatched or self._links.unreached:
                self._keep_running("look for the coordinator", self._look_for_coordinator)
            else:
                self._seen, self._coordinator = None, ""

    async def _check_etcd(self) -> None:
        """Notice an unreachable or full etcd, which the logs may not need for a long time."""
        while True:
            await self._runtime.sleep_ms(ETCD_CHECK_MS)
            try:
                await self._store.check_metadata()
                self._is_etcd_failing = False
            except WoodpeckerError:
                self._is_etcd_failing = True

    def _keep_running(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if name not in self._running:
            task = self._running[name] = self._scope.loop(work, name)
            task.add_done_callback(lambda _: self._running.pop(name))

    def _check_store(self) -> None:
        now_ms, owners = self._runtime.monotonic_ms(), self._owners.values()
        waiting = [owner for owner in owners if owner.waited_ms >= FLOOD_LAG_MS]
        if sum(owner.status.bytes_s for owner in waiting) >= FLOOD_BYTES_S:
            self._flooded_ms = now_ms
        is_asked = (self._orders.probe_store or self._sickness) and not self._is_unwatched
        if not (is_asked or self._is_etcd_failing or self._store.report.store_fault):
            self._store.forget()
            limit_ms = STALLED_MS + self._context.settings.linger_ms
            is_stalled = self._has_fault() or any(owner.waited_ms >= limit_ms for owner in waiting)
            if not is_stalled or self._is_flooded or now_ms - self._probed_ms < RECHECK_MS:
                return
        self._probed_ms = now_ms
        self._keep_running("probe the store", self._store.run)

    async def _probe_links(self) -> None:
        await self._links.run([*self._orders.addresses, self._coordinator])

    async def _look_for_coordinator(self) -> None:
        """Find out whether a coordinator is alive. If none is, no other member is better off."""
        records = self._context.records
        with suppress(WoodpeckerError):
            before, self._seen = self._seen, await records.load(COORDINATOR)
            record, now_ms = self._seen.record, self._runtime.monotonic_ms()
            if record is None or record.holder == NOBODY:
                self._coordinator = ""
            elif (before is not None and before.version != self._seen.version) or (
                await records.announced(COORDINATOR.path) == record.holder
            ):
                if record.address != self._coordinator:
                    self._coordinator, self._found_ms = record.address, now_ms
                self._alive_ms = now_ms
            elif now_ms - self._alive_ms > max(
                record.ttl_ms, self._context.settings.session_ttl_ms
            ):
                self._coordinator = ""
        await self._runtime.sleep_ms(CHECK_MS)
