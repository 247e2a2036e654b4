"""Measures the load of the logs, and chooses the lightest fit node for a log that has none."""

from collections.abc import Collection, Iterable, Mapping

from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.core.cluster import balance
from woodpecker.streaming.core.cluster.assignment import NodeLife, is_admitting
from woodpecker.streaming.core.cluster.balance import PchannelLoad
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.core.cluster.rebalancing import total_bytes_s, total_request_us
from woodpecker.streaming.core.cluster.traffic import (
    SlotRate,
    averaged,
    counted_part,
    load_of,
    rates_in,
)
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.features import OLDEST_SERVED
from woodpecker.streaming.core.records import Assignment, PchannelRecord, Policy
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.frames import PchannelStatus

TRAFFIC_WINDOW_MS = 10_000.0
LAG_LIMIT_MS = 10_000
FIRST_WAIT_MS = 15_000.0  # of the first start, for the nodes that are expected
GATHER_MS = 3_000.0  # of the first start, after the first node, if no number is expected
LINK_WAIT_MS = 2_000.0  # of a new coordinator, for its links to nodes that are up


class Balancer:
    """Decides by what nodes report; counts what it has just given away. One event loop."""

    def __init__(self, context: CoordinatorContext, membership: Membership) -> None:
        self._runtime = context.runtime
        self._membership = membership
        self._settings = context.settings
        self._began_ms = self._runtime.monotonic_ms()
        self._first_node_ms: float | None = None
        self.is_settled = False
        self._totals: dict[str, PchannelLoad] = {}
        self._loads: dict[str, PchannelLoad] = {}  # by pchannel, as last served
        self._measured_ms = self._began_ms
        self._rates: dict[str, Mapping[int, SlotRate]] = {}  # by pchannel and slot
        self._counted_part = 0.0  # of the time of requests
        self.policy = Policy()
        self.level = OLDEST_SERVED  # of features
        self.has_settings = False  # whether the stored policy and level have been read

    def measure(self, records: Mapping[str, PchannelRecord]) -> None:
        """Count anew what each node has; before a round of choices."""
        held = self._held(records)
        self._totals = {node: balance.total(loads) for node, loads in held.items()}
        self.is_settled = self.is_settled or self._settles(records)
        self._average_traffic(records)

    def _average_traffic(self, records: Mapping[str, PchannelRecord]) -> None:
        before_ms, self._measured_ms = self._measured_ms, self._runtime.monotonic_ms()
        part = min(1.0, (self._measured_ms - before_ms) / TRAFFIC_WINDOW_MS)
        for name, record in records.items():
            status = self._status(record)
            if record.owner is not None and status is not None and is_admitting(status):
                latest = rates_in(self._membership.traffic(record.owner.node, name))
                self._rates[name] = averaged(self._rates.get(name, latest), latest, part)
        request_us = sum(total_request_us(self._rates.get(name, {})) for name in records)
        self._counted_part = counted_part(request_us)

    def rates(self, record: PchannelRecord) -> Mapping[int, SlotRate]:
        """Return the load that counts for each slot of a log, on average over the last seconds."""
        return {
            slot: SlotRate(rate.vcid, rate.bytes_s, self._counted_part * rate.request_us)
            for slot, rate in self._rates.get(record.name, {}).items()
        }

    def bytes_s(self, record: PchannelRecord) -> float:
        """Return what the whole log receives and serves."""
        return total_bytes_s(self._rates.get(record.name, {}))

    def request_us(self, record: PchannelRecord) -> float:
        """Return the time a second that counts for its requests."""
        return self._counted_part * total_request_us(self._rates.get(record.name, {}))

    def partitions(self, record: PchannelRecord) -> int:
        """Return how many partitions a log's leader reports."""
        status = self._status(record)
        return 0 if status is None else status.vchannels

    def note_splits(self, cessions: Iterable[Cession]) -> None:
        """Expect the partitions of new logs to be as busy as they were before."""
        for cession in cessions:
            if (rates := self._rates.pop(cession.parent, None)) is None:
                continue
            gone = {slot: rate for slot, rate in rates.items() if cession.covers(rate.vcid)}
            self._rates[cession.child] = gone
            self._rates[cession.parent] = {slot: rates[slot] for slot in rates.keys() - gone.keys()}

    def choose(self, record: PchannelRecord, avoid: Collection[str]) -> NodeLife | None:
        """Return the lightest fit node outside ``avoid``, in the pchannel's zone if it has one."""
        if not self.is_settled:
            return None
        fit = {life.node: life for life in self._membership.fit(self.level)}
        allowed = [name for name in fit if name not in avoid]
        # A member's workers stop together, so a pchannel that leaves one prefers another member.
        members = set(map(member_of, avoid))
        apart = [name for name in allowed if member_of(name) not in members]
        nearby = self._nearby(record, apart)
        node = balance.lightest(self._totals, nearby or apart or allowed, self.zones())
        return None if node is None else fit[node]

    def zone_of(self, record: PchannelRecord) -> str:
        """Return the zone of the pchannel's owner, or "" if that is unknown."""
        node = None if record.owner is None else self._membership.fleet.nodes.get(record.owner.node)
        return "" if node is None else node.record.zone

    def zones(self) -> dict[str, str]:
        """Return the zone of each node that has one."""
        nodes = self._membership.fleet.nodes
        return {name: node.record.zone for name, node in nodes.items() if node.record.zone}

    def _nearby(self, record: PchannelRecord, nodes: Collection[str]) -> list[str]:
        """Return those of the nodes that would keep the pchannel in its zone."""
        # If an opening has failed, the whole zone may be cut off from the store.
        if record.owner is None or record.state is not Assignment.ASSIGNED:
            return []
        owner, zone, zones = record.owner.node, self.zone_of(record), self.zones()
        # The other workers of a lost owner may have died with it, and not be missed yet.
        others = [name for name in nodes if name == owner or member_of(name) != member_of(owner)]
        return [name for name in others if zones.get(name) == zone]

    def life(self, node: str) -> NodeLife | None:
        """That node, if it is fit."""
        return next((x for x in self._membership.fit(self.level) if x.node == node), None)

    def gave(self, node: str, pchannel: str) -> None:
        """The pchannel was given to the node."""
        self._totals[node] = self._totals.get(node, balance.NOTHING) + self._load(pchannel)

    def _settles(self, records: Mapping[str, PchannelRecord]) -> bool:
        """Whether enough nodes are there to begin; a first start waits for more of them than a restart."""
        now_ms = self._runtime.monotonic_ms()
        heard = len(self._membership.fit(self.level))
        if heard and self._first_node_ms is None:
            self._first_node_ms = now_ms
        # Otherwise the first worker would open all logs, only to hand most of them over.
        workers = self._settings.workers
        if workers > max(1, heard) and now_ms - self._began_ms < FIRST_WAIT_MS:
            return False
        if any(record.term for record in records.values()):
            all_heard = self._membership.has_heard_all()
            return (heard > 0 and all_heard) or now_ms - self._began_ms >= LINK_WAIT_MS
        expected = self.policy.expected_nodes or self._settings.expected_nodes
        if expected:
            return heard >= expected or now_ms - self._began_ms >= FIRST_WAIT_MS
        return self._first_node_ms is not None and now_ms - self._first_node_ms >= GATHER_MS

    def _status(self, record: PchannelRecord) -> PchannelStatus | None:
        if record.owner is None:
            return None
        return self._membership.sight(record.owner, record.name).status

    def is_lagging(self, record: PchannelRecord) -> bool:
        """Return whether a log is so far behind that its traffic says little about its load."""
        status = self._status(record)
        return status is None or status.lag_ms > LAG_LIMIT_MS

    def _held(self, records: Mapping[str, PchannelRecord]) -> dict[str, dict[str, PchannelLoad]]:
        """Loads by living node and pchannel."""
        held: dict[str, dict[str, PchannelLoad]] = {}
        for name, node in self._membership.fleet.nodes.items():
            if self._membership.standing(name, node.record.incarnation) is NodeHealth.LIVE:
                held[name] = {}
        for name, record in records.items():
            if record.owner is None or record.owner.node not in held:
                continue
            status = self._status(record)
            if status is not None and status.state == "serving":
                self._loads[name] = PchannelLoad(
                    bytes_s=load_of(status.bytes_s, self.request_us(record)),
                    memory_bytes=status.memory_bytes,
                )
            held[record.owner.node][name] = self._load(name)
        return held

    def _load(self, pchannel: str) -> PchannelLoad:
        """What it was worth when it was last served: while it moves it is worth no less."""
        return self._loads.get(pchannel, PchannelLoad())
