"""Finds out whether this node can use the store, by writing an object of a block's size."""

from collections.abc import Coroutine
from contextlib import suppress
from itertools import cycle
from typing import Any

from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import AlreadyExists, Conflict, Unavailable, WoodpeckerError
from woodpecker.log.formats import keys
from woodpecker.log.metadata.base import NO_VERSION
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.cluster.health import HealthReport
from woodpecker.streaming.node.leader import NodeContext

PROBE_BYTES = 64 << 10
# The gap between these two keeps a member from being blamed for being a little slower than another.
QUICK_MS, LIMIT_MS = 1_500, 3_000
STEP_MS = 50
# Some stores allow only one write a second to each name. Reusing names bounds what is left behind.
NAMES = 4
UNUSED_KEY = "meta/probe"


class StoreProbe:
    """Makes one probe at a time, and remembers how the latest ones went.

    Args:
        tasks: runs the requests. The caller cancels what is left of them.
    """

    def __init__(self, context: NodeContext, scope: Scope) -> None:
        self._context = context
        self._scope = scope
        self._numbers = cycle(range(NAMES))
        self._streak: tuple[bool, bool] | None = None
        self._since_ms = 0.0
        self.report = HealthReport()

    def forget(self) -> None:
        """Drop the results, because no further probe will keep them up to date."""
        self._streak, self.report = None, HealthReport()

    async def run(self) -> None:
        """Make a probe, and update ``report``."""
        clock = self._context.runtime.monotonic_ms
        began_ms, fault = clock(), ""
        try:
            await self._within_limit(self._write(), f"a write of {PROBE_BYTES >> 10} KiB")
            await self.check_metadata()
        except WoodpeckerError as error:
            fault = str(error)
        is_quick = not fault and clock() - began_ms <= QUICK_MS
        if (streak := (bool(fault), is_quick)) != self._streak:
            self._streak, self._since_ms = streak, began_ms
        lasted_ms = int(clock() - self._since_ms)
        self.report = HealthReport(
            store_fault=fault,
            failing_ms=lasted_ms if fault else 0,
            passing_ms=lasted_ms if is_quick else 0,
        )

    async def check_metadata(self) -> None:
        """Raise a WoodpeckerError unless the metadata store works."""
        store = self._context.records.store
        if not store.can_announce:
            await self._within_limit(store.get(FEATURES.path), "a read")
            return
        # The condition never holds, so this adds nothing to etcd's history. A full etcd refuses it.
        with suppress(Conflict):
            write = store.put(UNUSED_KEY, b"", expect=NO_VERSION)
            await self._within_limit(write, f"at {store.url}")

    async def _write(self) -> None:
        objects = self._context.client.environment.adapters.objects("")
        key = keys.health_probe(self._context.node, next(self._numbers))
        with suppress(AlreadyExists):
            await objects.create(key, bytes(PROBE_BYTES))
        deletion = self._scope.task(objects.delete([key]), "delete a probe")
        deletion.add_done_callback(mark_error_seen)

    async def _within_limit(self, request: Coroutine[Any, Any, object], what: str) -> None:
        task = self._scope.task(request, "request of a probe")
        task.add_done_callback(mark_error_seen)
        # Counting short waits makes the limit grow while this process gets too little CPU time.
        for _ in range(LIMIT_MS // STEP_MS):
            await self._context.runtime.sleep_ms(STEP_MS)
            if task.done():
                task.result()
                return
        task.cancel()
        raise Unavailable(f"the store did not answer {what} within {LIMIT_MS // 1000} s")
