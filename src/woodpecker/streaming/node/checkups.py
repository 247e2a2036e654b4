"""Gathers a node's evidence for ``core/cluster/sickness.py``, and learns the verdicts [C370]."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from woodpecker.errors import WoodpeckerError
from woodpecker.runtime.tasks import TaskSet, cancel_and_wait
from woodpecker.streaming.codec.records import COORDINATOR
from woodpecker.streaming.core.cluster.health import HealthOrders, HealthReport
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.frames import WatchStatus
from woodpecker.streaming.node.leader import NodeContext
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.streaming.node.store_probe import StoreProbe
from woodpecker.streaming.reachability import LinkProbe

CHECK_MS = 1_000.0
STALLED_MS = 3_000
# The pause between probes while they pass, although the node's work is stalled.
RECHECK_MS = 5_000.0
FLOOD_BYTES_S, FLOOD_LAG_MS, FLOOD_MEMORY_MS = 2 << 20, 1_000, 10_000.0
# A coordinator repeats its orders every five seconds.
UNWATCHED_MS = 15_000.0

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
        self._tasks = TaskSet(context.runtime)
        self._running: dict[str, asyncio.Task[None]] = {}
        self._store = StoreProbe(context, self._tasks)
        self._orders, self._epoch = HealthOrders(), 0
        self._ordered_ms = math.inf  # infinite while no orders are expected
        self._probed_ms = self._flooded_ms = -math.inf
        self._is_cut_off = False

    def start(self) -> None:
        """Start to watch for trouble."""
        self._keep_running("checkups", self._run)

    async def stop(self) -> None:
        """Stop all probes."""
        await cancel_and_wait(*self._tasks)

    @property
    def report(self) -> HealthReport:
        """What the next Status frame says."""
        return replace(
            self._store.report,
            is_flooded=self._is_flooded,
            unreached=self._links.unreached,
            epoch=self._epoch,
            diagnoses=self._orders.diagnoses,
        )

    @property
    def problem(self) -> str:
        """Why clients should be sent to other members, or ""."""
        if self._sickness:
            return f"this member is sick: {self._sickness}"
        return "the coordinator is running, but cannot reach this node" * self._is_cut_off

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
        self._is_cut_off = False
        if self._sickness and not was_sick:
            _log.warning("node %s is not ready, because %s", self._context.node, self.problem)

    @property
    def _sickness(self) -> str:
        member = member_of(self._context.node)
        return next((one.reason for one in self._orders.diagnoses if one.member == member), "")

    @property
    def _is_flooded(self) -> bool:
        return self._runtime.monotonic_ms() - self._flooded_ms < FLOOD_MEMORY_MS

    @property
    def _is_unwatched(self) -> bool:
        return self._runtime.monotonic_ms() - self._ordered_ms >= UNWATCHED_MS

    async def _run(self) -> None:
        while True:
            await self._runtime.sleep_ms(CHECK_MS)
            self._check_store()
            if self._links.has_doubts:
                self._keep_running("probe links", lambda: self._links.run(self._orders.addresses))
            if self._is_unwatched and not self._is_cut_off:
                self._keep_running("look for the coordinator", self._look_for_coordinator)

    def _keep_running(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if name not in self._running:
            task = self._running[name] = self._tasks.spawn(work(), name)
            task.add_done_callback(lambda _: self._running.pop(name))

    def _check_store(self) -> None:
        now_ms, owners = self._runtime.monotonic_ms(), self._owners.values()
        waiting = [one for one in owners if one.waited_ms >= FLOOD_LAG_MS]
        if sum(one.status.bytes_s for one in waiting) >= FLOOD_BYTES_S:
            self._flooded_ms = now_ms
        is_asked = (self._orders.probe_store or self._sickness) and not self._is_unwatched
        if not (is_asked or self._store.report.store_fault):
            self._store.forget()
            limit_ms = STALLED_MS + self._context.settings.linger_ms
            is_stalled = self._has_fault() or any(one.waited_ms >= limit_ms for one in waiting)
            if not is_stalled or self._is_flooded or now_ms - self._probed_ms < RECHECK_MS:
                return
        self._probed_ms = now_ms
        self._keep_running("probe the store", self._store.run)

    async def _look_for_coordinator(self) -> None:
        """Find out whether a coordinator is alive. If none is, no other member is better off."""
        records = self._context.records
        with suppress(WoodpeckerError):
            before = await records.load(COORDINATOR)
            await self._runtime.sleep_ms(RECHECK_MS)
            after = await records.load(COORDINATOR)
            if before.record and after.record and before.record.holder == after.record.holder:
                is_leased = await records.announced(COORDINATOR.path) == after.record.holder
                is_alive = is_leased or before.version != after.version
                self._is_cut_off = is_alive and self._is_unwatched
