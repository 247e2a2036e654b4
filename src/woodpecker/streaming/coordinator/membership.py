"""Collects the coordinator's observations of the nodes. ``core/cluster/fleet.py`` interprets them."""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from woodpecker.base.runtime.retry import Backoff
from woodpecker.base.security.passes import skew_ms_in
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.jobs import Jobs
from woodpecker.streaming.core.access.quotas import QuotaUsage
from woodpecker.streaming.core.cluster import fleet
from woodpecker.streaming.core.cluster.assignment import HOLDING, NodeLife, OwnerObservation
from woodpecker.streaming.core.cluster.bill import Bill, Pacing, combined
from woodpecker.streaming.core.cluster.fleet import HEARD_MS, Fleet, NodeHealth
from woodpecker.streaming.core.cluster.health import HealthOrders, HealthReport
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.core.cluster.put_budget import Spacing
from woodpecker.streaming.core.cluster.quota_totals import RESEND_MS, QuotaTotals
from woodpecker.streaming.core.cluster.reachability import SILENT_MS, is_lost
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.cluster.workers import following_member
from woodpecker.streaming.core.memory import MemoryReport
from woodpecker.streaming.core.records import NodeRecord, Owner
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.write.ticks import AGREED_WITHIN_US
from woodpecker.streaming.frames import NodeStatus, PchannelStatus, WatchStatus

LOOK_MS = 1_000.0
FIRST_WORD_S = 2.0  # a node that is asked answers within
RETRY_LIMIT_MS = 1_000.0
MOST_NODES = 4096

_log = logging.getLogger("woodpecker.streaming")


class Membership:
    """Polls the sessions of all nodes, and keeps a Status stream open to each.

    Sessions are read every second, or less often where requests cost money. The stream is the
    direct check on a node whose session expires: a node that responds is alive, whatever its record
    says. Use it on one event loop.

    Args:
        on_change: is called with the name of a pchannel when there is news about it, or with None
            when there is news about the nodes.
        on_health: is called with each report of a node's health, before the node gets its orders.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        on_change: Callable[[str | None], None],
        on_health: Callable[[HealthReport], None],
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._dialer = context.dialer
        self._ttl_ms = float(context.settings.session_ttl_ms)
        self._epoch = context.epoch
        self._probe = context.probe
        self._refuses = context.refuses
        self._on_change = on_change
        self._on_health = on_health
        self._orders = HealthOrders()
        self._lost: set[str] = set()  # nodes whose loss has been logged
        self._links = Jobs(context.runtime, at_once=MOST_NODES)
        self._statuses: dict[str, dict[str, PchannelStatus]] = {}  # of the life in the fleet
        self.quotas = QuotaTotals()
        self._bills: dict[str, Bill | None] = {}
        self._pacings: dict[str, Pacing | None] = {}
        self._memory: dict[str, MemoryReport | None] = {}
        self._held_producers: dict[str, Sequence[HeldProducer]] = {}
        self._overloads: dict[str, Overload | None] = {}
        self._traffic: dict[str, dict[str, LogTraffic]] = {}  # by node and pchannel
        self.crowded_ms = -math.inf  # when a node last reported many new clients
        self._looked_ms = self._news_ms = -math.inf
        self._facts: object = None
        self.fleet = Fleet()
        self.spacing: Spacing | None = None  # is sent to all nodes
        self.announced: Mapping[str, str] = {}  # the incarnations that hold a lease, by name

    async def run(self) -> None:
        """Watch until cancelled."""
        try:
            while True:
                try:
                    if self._is_look_due():
                        await self.look()
                except WoodpeckerError as error:
                    _log.debug("nodes cannot be read: %s", error)
                await self._runtime.sleep_ms(LOOK_MS)
        finally:
            await self._links.stop()

    def _is_look_due(self) -> bool:
        now_ms = self._runtime.monotonic_ms()
        facts = {
            name: (node.record.incarnation, node.record.is_up, node.deserted, node.missed_ms)
            for name, node in self.fleet.nodes.items()
        }
        if facts != self._facts:
            self._facts, self._news_ms = facts, now_ms
        pause_ms = fleet.look_after_ms(self.fleet, LOOK_MS, now_ms - self._news_ms)
        return now_ms - self._looked_ms >= pause_ms - LOOK_MS / 2

    async def look(self) -> None:
        """Read all sessions once, and see to the links. Raises: Unavailable."""
        self._looked_ms = self._runtime.monotonic_ms()
        unreachable = self._unreachable()
        stored = await self._records.all(NODES)
        announced = self.announced = await self._records.all_announced(NODES)
        records = {name: item.record for name, item in stored.items()}
        seen = {
            name: (following_member(item.record, records), item.version)
            for name, item in stored.items()
            if not item.record.is_forgotten
        }
        before = self.fleet
        self.fleet = fleet.looked_at(
            before, seen, self._runtime.monotonic_ms(), self._ttl_ms, announced=announced
        )
        for name, node in self.fleet.nodes.items():
            old = before.nodes.get(name)
            if old is None or old.record.incarnation != node.record.incarnation:
                self._drop_reports(name)
            if node.record.is_up:
                link = f"link to node {name} {node.record.incarnation}"
                self._links.start(link, self._keep_link(node.record))
        for name in before.nodes.keys() - self.fleet.nodes.keys():
            self._drop_reports(name)
        if self.fleet != before:
            self._on_change(None)
        # A node that shuts down writes its record before it closes its port. Only a record that was
        # read after the node became unreachable tells that from a crash.
        self._log_losses(unreachable & self._unreachable())

    def _drop_reports(self, name: str) -> None:
        self._statuses.pop(name, None)
        self.quotas.report(name, ())
        self._bills.pop(name, None)
        self._pacings.pop(name, None)
        self._memory.pop(name, None)
        self._held_producers.pop(name, None)
        self._overloads.pop(name, None)
        self._traffic.pop(name, None)

    def _unreachable(self) -> set[str]:
        """Return the nodes that are gone although their records say that they are up."""
        return {
            name
            for name, node in self.fleet.nodes.items()
            if node.record.is_up and self.standing(name, node.record.incarnation) is NodeHealth.GONE
        }

    def _log_losses(self, lost: set[str]) -> None:
        now_ms, nodes = self._runtime.monotonic_ms(), self.fleet.nodes
        for name in sorted(lost - self._lost):
            _log.warning(
                "member %s at %s is down: it crashed or is unreachable. Other members take over "
                "its logs. If it has a journal, restart or replace it (`woodpecker docs operations`)",
                name, nodes[name].record.address,
            )  # fmt: skip
        self._lost = (self._lost & nodes.keys()) | lost
        for name in sorted(self._lost - lost):
            if nodes[name].is_heard(now_ms):
                self._lost.remove(name)
                _log.info("member %s at %s is up again", name, nodes[name].record.address)

    # --- what others ask ---

    def standing(self, node: str, incarnation: str) -> NodeHealth:
        """Of one life of a node."""
        return self.fleet.standing(node, incarnation, self._runtime.monotonic_ms(), self._ttl_ms)

    def standings(self) -> Counter[str]:
        """How many nodes are in which standing."""
        nodes = self.fleet.nodes.items()
        return Counter(self.standing(name, node.record.incarnation) for name, node in nodes)

    def sight(self, owner: Owner, pchannel: str) -> OwnerObservation:
        """Of one owner of a pchannel."""
        node = self.fleet.nodes.get(owner.node)
        standing = self.standing(owner.node, owner.incarnation)
        if node is None or node.record.incarnation != owner.incarnation:
            return OwnerObservation(standing=standing, is_heard=False)
        return OwnerObservation(
            standing=standing,
            is_heard=node.is_heard(self._runtime.monotonic_ms()),
            status=self._statuses.get(owner.node, {}).get(pchannel),
            is_sick=bool(self.fleet.sickness(owner.node)),
            is_stopping=node.is_stopping,
        )

    def all_statuses(self) -> list[PchannelStatus]:
        """Return the newest statuses of all nodes."""
        return [status for found in self._statuses.values() for status in found.values()]

    def statuses(self, node: str) -> dict[str, PchannelStatus]:
        """What a node last said of its pchannels; not to be changed."""
        return self._statuses.get(node, {})

    def traffic(self, node: str, pchannel: str) -> LogTraffic | None:
        """Return a log's traffic in the last second, unless it is idle."""
        return self._traffic.get(node, {}).get(pchannel)

    def is_writing(self) -> bool:
        """Return whether any node's newest status reports writes."""
        return any(status.bytes_s for found in self._statuses.values() for status in found.values())

    def holders(self) -> dict[str, tuple[Owner, ...]]:
        """By pchannel: which nodes that are heard say that they hold it, and at which terms."""
        now_ms = self._runtime.monotonic_ms()
        found: dict[str, tuple[Owner, ...]] = {}
        for name, node in self.fleet.nodes.items():
            if not node.is_heard(now_ms):
                continue
            incarnation, address = node.record.incarnation, node.record.address
            for status in self.statuses(name).values():
                if status.state in HOLDING:
                    holder = Owner(
                        node=name, incarnation=incarnation, address=address, term=status.term
                    )
                    found[status.pchannel] = (*found.get(status.pchannel, ()), holder)
        return found

    def fit(self, level: int) -> Sequence[NodeLife]:
        """Nodes that may be given something new, by name."""
        return [
            NodeLife(node=name, incarnation=record.incarnation, address=record.address)
            for name, record in self.fleet.fit(self._runtime.monotonic_ms(), level).items()
        ]

    def has_heard_all(self) -> bool:
        """Return whether every node that may be running has reported recently."""
        now_ms, nodes = self._runtime.monotonic_ms(), self.fleet.nodes.values()
        return all(
            node.is_heard(now_ms) for node in nodes if node.record.is_up and not node.deserted
        )

    def pacing(self, name: str) -> Pacing | None:
        """Return the options by which a node spaces its blocks, if it has reported them."""
        return self._pacings.get(name)

    def memory(self, name: str) -> MemoryReport | None:
        """Return what a node last reported about its memory."""
        return self._memory.get(name)

    def held_producers(self, name: str) -> Sequence[HeldProducer]:
        """Return the Kafka producers of a node that their own settings hold back."""
        return self._held_producers.get(name, ())

    def overload(self, name: str) -> Overload | None:
        """Return what fills a node, if its clients wait for their turns."""
        return self._overloads.get(name)

    def bill(self, without: str = "") -> Bill | None:
        """Return what the requests of the responding nodes cost, or None if they are free."""
        now_ms = self._runtime.monotonic_ms()
        return combined(
            self._bills.get(name)
            for name, node in self.fleet.nodes.items()
            if name != without and node.is_heard(now_ms)
        )

    def told(self, node: str, incarnation: str, status: PchannelStatus) -> None:
        """A node's reply; what its Status stream says of the same term is newer."""
        known = self.fleet.nodes.get(node)
        if known is None or known.record.incarnation != incarnation:
            return
        statuses = self._statuses.setdefault(node, {})
        before = statuses.get(status.pchannel)
        if before is None or before.term < status.term:
            statuses[status.pchannel] = status
            self._on_change(status.pchannel)

    def set_health(self, sick: Mapping[str, str], orders: HealthOrders) -> None:
        """Put verdicts into force, and send these orders to all nodes."""
        self._orders = orders
        if sick != self.fleet.sick:
            self.fleet = replace(self.fleet, sick=sick)
            self._on_change(None)

    # --- links ---

    async def _keep_link(self, record: NodeRecord) -> None:
        """Hear the node, again and again, while this is the life in its record and that says it is up."""
        backoff = Backoff(self._runtime, limit_ms=RETRY_LIMIT_MS)
        while self._is_current(record):
            began_ms = self._runtime.monotonic_ms()
            if await self._hear(record):
                backoff.failures = 0
            self.fleet = fleet.unreached(
                self.fleet,
                record.node,
                record.incarnation,
                began_ms,
                self._runtime.monotonic_ms(),
                self._ttl_ms,
            )
            self._on_change(None)
            if await self._refuses(record.address) or await self._is_lost(record):
                self.fleet = fleet.deserted(self.fleet, record.node, record.incarnation)
                self._on_change(None)
            await backoff.pause()

    async def _is_lost(self, record: NodeRecord) -> bool:
        """Whether others do not reach it either. Nobody is asked twice about one that is gone."""
        node = self.fleet.nodes.get(record.node)
        now_ms = self._runtime.monotonic_ms()
        if node is None or node.deserted or node.missed_for_ms(now_ms) < SILENT_MS:
            return False
        there = [
            other.record.address
            for other in self.fleet.nodes.values()
            if other.record.is_up and not (other.deserted or other.buried)
        ]
        words = await self._probe.others_reach(record.address, there)
        return is_lost(node.missed_for_ms(now_ms), words)

    def _is_current(self, record: NodeRecord) -> bool:
        node = self.fleet.nodes.get(record.node)
        return (
            node is not None
            and node.record.incarnation == record.incarnation
            and node.record.address == record.address
            and node.record.is_up
        )

    async def _hear(self, record: NodeRecord) -> bool:
        """One Status stream, to its end; whether anything was heard."""
        was_heard = False
        stream = self._dialer.endpoint(record.address).status()
        sent = nothing = WatchStatus(epoch=self._epoch, others=[])
        sent_ms = -math.inf
        try:
            async with asyncio.timeout(FIRST_WORD_S):
                await stream.send(WatchStatus(epoch=self._epoch, health=HealthOrders()))
                frame = await stream.receive()
            while frame is not None and self._is_current(record):
                if (frame.node, frame.incarnation) != (record.node, record.incarnation):
                    return was_heard  # another process has its address
                self._heard(frame)
                was_heard, news, now_ms = True, self._news_for(frame), self._runtime.monotonic_ms()
                async with asyncio.timeout(HEARD_MS / 1000):
                    if news != sent or (news != nothing and now_ms - sent_ms >= RESEND_MS):
                        await stream.send(news)
                        sent, sent_ms = news, now_ms
                    frame = await stream.receive()
        except (Refused, TimeoutError) as error:
            _log.debug("node %s does not answer: %s", record.node, error)
            if (ahead_ms := skew_ms_in(str(error))) is not None:
                now_ms, off_us = self._runtime.monotonic_ms(), -1000 * ahead_ms
                self.fleet = fleet.refused(
                    self.fleet, record.node, record.incarnation, now_ms, off_us
                )
        finally:
            stream.cut()
        return was_heard

    def _news_for(self, frame: NodeStatus) -> WatchStatus:
        """Return what a node needs to know about the others."""
        has_limit = frame.bill is not None and frame.bill.limit > 0
        return WatchStatus(
            epoch=self._epoch,
            others=self._others(frame.node),
            agreed_us=self._agreed_us(frame.node),
            bill=self.bill(without=frame.node) if has_limit else None,
            spacing=self.spacing,
            health=None if frame.health is None else self._orders,
        )

    def _agreed_us(self, node: str) -> int:
        """Return the time that most members agree on if the node needs it [C47, C1701], or else 0."""
        usual_off_us = self.fleet.usual_clock_off_us(self._runtime.monotonic_ms())
        is_right = abs(self.fleet.nodes[node].clock_off_us - usual_off_us) <= AGREED_WITHIN_US
        statuses = self._statuses.get(node, {}).values()
        if is_right and all(status.ticks_ahead_min >= 0 for status in statuses):
            return 0
        return self._runtime.now_us() + usual_off_us

    def _others(self, node: str) -> Sequence[QuotaUsage]:
        """What the nodes beside this one make of each quota."""
        now_ms, nodes = self._runtime.monotonic_ms(), self.fleet.nodes
        for name in self.quotas.nodes:
            if name not in nodes or not nodes[name].is_heard(now_ms):
                self.quotas.report(name, ())
        return self.quotas.others(node)

    def _heard(self, frame: NodeStatus) -> None:
        now_ms, off_us = self._runtime.monotonic_ms(), frame.clock_us - self._runtime.now_us()
        node = self.fleet.nodes[frame.node]
        was_heard = node.is_heard(now_ms)
        self.fleet = fleet.heard(
            self.fleet,
            frame.node,
            frame.incarnation,
            now_ms,
            clock_off_us=off_us,
            health=frame.health,
            is_stopping=frame.is_stopping,
        )
        if frame.health is not None:
            self._on_health(frame.health)
        self.quotas.report(frame.node, frame.quotas)
        self._bills[frame.node] = frame.bill
        self._pacings[frame.node] = frame.pacing
        self._memory[frame.node] = frame.memory
        self._held_producers[frame.node] = frame.held_producers
        self._overloads[frame.node] = frame.overload
        self._traffic[frame.node] = {traffic.pchannel: traffic for traffic in frame.traffic}
        if frame.has_many_new_clients:
            self.crowded_ms = self._runtime.monotonic_ms()
        changed = {status.pchannel: status for status in frame.pchannels}
        if frame.is_full:
            self._statuses[frame.node] = changed
        else:
            self._statuses.setdefault(frame.node, {}).update(changed)
        if frame.is_full or not was_heard or frame.is_stopping != node.is_stopping:
            self._on_change(None)
        for name in changed:
            self._on_change(name)
