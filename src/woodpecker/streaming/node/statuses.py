"""The ManagerService.Status stream, which reports the state of each pchannel on this node."""

import asyncio
from collections.abc import Mapping, Sequence

from woodpecker.base.runtime.scope import Scope
from woodpecker.streaming import frames
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.overload import (
    WINDOW_MS,
    Overload,
    TurnCounts,
    overload_between,
)
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.node.billing import Billing
from woodpecker.streaming.node.checkups import Checkups
from woodpecker.streaming.node.client_meter import ClientMeter
from woodpecker.streaming.node.leader import NodeContext
from woodpecker.streaming.node.outbox import Outbox
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.streaming.ports import Stream

BEAT_MS = 1000.0


class Statuses:
    """Serves all Status streams of a node.

    Attributes:
        is_known: whether a coordinator has asked for the status since the node started.
        is_stopping: whether the node accepts no more pchannels.
        held_producers: the Kafka producers here that their own settings hold back.
    """

    def __init__(
        self,
        context: NodeContext,
        owners: Mapping[str, PchannelOwner],
        billing: Billing,
        checkups: Checkups | None,
    ) -> None:
        self._checkups = checkups
        self._billing = billing
        self._context = context
        self._owners, self._clients = owners, ClientMeter(context, owners)
        self._changed: dict[int, asyncio.Event] = {}
        self._streams = 0
        self.is_known = self.is_stopping = False
        self.held_producers: Sequence[HeldProducer] = ()
        self._overload: Overload | None = None
        self._counted_ms, self._turns = context.runtime.monotonic_ms(), self._turn_counts()

    def wake(self) -> None:
        """Make every stream report changes now instead of at its next heartbeat."""
        for event in self._changed.values():
            event.set()

    async def serve(self, stream: Stream[frames.NodeStatus, frames.WatchStatus]) -> None:
        """Send the full status, then only changes, with a heartbeat every second."""
        if (first := await stream.receive()) is None:
            return
        # A coordinator that gives orders must first learn the diagnoses of its predecessor.
        if self._checkups is not None and first.health is None:
            self._checkups.hear(first)
        self.is_known = True
        outbox: Outbox[frames.NodeStatus] = Outbox(stream, self._context.budget.memory)
        self._streams += 1
        number = self._streams
        changed = self._changed[number] = asyncio.Event()
        # After a bug, the coordinator opens a new stream, which begins with the whole status.
        scope = Scope(self._context.runtime, on_failure=lambda _: outbox.end())
        scope.background(self._tell(outbox, changed), "tell status")
        scope.background(self._hear(stream, outbox), "watch a Status stream")
        scope.background(self._beat(changed), "beats of a Status stream")
        try:
            await outbox.run()
        finally:
            del self._changed[number]
            await scope.close()

    async def _tell(self, outbox: Outbox[frames.NodeStatus], changed: asyncio.Event) -> None:
        told: dict[str, frames.PchannelStatus] = {}
        is_full = True
        while True:
            await outbox.wait_below(1)
            changed.clear()
            now = {name: owner.status for name, owner in self._owners.items()}
            news = [status for name, status in now.items() if told.get(name) != status]
            told = now
            outbox.put(self._frame(news, is_full=is_full), 1)
            is_full = False
            await changed.wait()

    async def _beat(self, changed: asyncio.Event) -> None:
        while True:
            await self._context.runtime.sleep_ms(BEAT_MS)
            changed.set()

    def _frame(self, news: list[frames.PchannelStatus], *, is_full: bool) -> frames.NodeStatus:
        context = self._context
        return frames.NodeStatus(
            node=context.node,
            incarnation=context.incarnation,
            is_full=is_full,
            pchannels=news,
            clock_us=context.clock.tell(),
            memory_bytes=context.budget.size_bytes,
            memory=context.budget.memory.report(),
            quotas=context.quotas.use,
            bill=self._billing.own,
            pacing=self._billing.pacing,
            traffic=self._clients.traffic(),
            has_many_new_clients=self._clients.load.has_many_new_clients,
            overload=self._recent_overload(),
            held_producers=self.held_producers,
            health=None if self._checkups is None else self._checkups.report,
            is_stopping=self.is_stopping,
        )

    def _recent_overload(self) -> Overload | None:
        now_ms = self._context.runtime.monotonic_ms()
        if (passed_ms := now_ms - self._counted_ms) >= WINDOW_MS:
            before, self._turns, self._counted_ms = self._turns, self._turn_counts(), now_ms
            self._overload = overload_between(before, self._turns, passed_ms)
        return self._overload

    def _turn_counts(self) -> dict[str, TurnCounts]:
        return {
            kind.value: TurnCounts(queue.work_us, queue.waits, 1000 * queue.waited_s)
            for kind, queue in self._context.scheduler.queues.items()
        }

    async def _hear(
        self,
        stream: Stream[frames.NodeStatus, frames.WatchStatus],
        outbox: Outbox[frames.NodeStatus],
    ) -> None:
        """Receive quota usage, the agreed time and the others' bill until the watcher disconnects."""
        try:
            while (frame := await stream.receive()) is not None:
                self._context.quotas.hear(frame.others)
                self._context.clock.hear(frame.agreed_us)
                self._billing.hear(frame.bill, frame.spacing)
                if self._checkups is not None:
                    self._checkups.hear(frame)
        except Refused:
            pass
        outbox.end()
