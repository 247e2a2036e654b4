"""The pure rules by which a coordinator decides which streaming nodes are alive.

A node is alive while its record changes or its Status stream delivers frames. An expired session is
not enough to declare it GONE: a direct attempt to reach it must fail too. A process is GONE at once
if another has taken its name, if it has shut down cleanly, or if its address refuses connections.
It is GONE soon if the other members cannot reach it either (``core/cluster/reachability.py``).

If more than half of the nodes stop responding, the coordinator itself is probably cut off. It then
waits for one ttl and tries each node again before it declares any of them GONE. After an outage of
the metadata store, the timeouts of all sessions restart.

All times are milliseconds on the coordinator's own monotonic clock.
"""

from collections.abc import Mapping
from dataclasses import field, replace
from enum import StrEnum
from types import MappingProxyType

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.membership import GAP_LIMIT_MS, Sighting, looked
from woodpecker.streaming.core.cluster.health import HealthReport
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.records import NodeRecord

HEARD_MS = 3_000.0  # a Status stream sends a frame every second
# Nodes that are lost together have all been noticed as unresponsive after this time.
LONG_UNHEARD_MS = 5_000.0
# Poll at the usual rate for this long after a change, because a lost node often returns soon.
NEWS_MS = 60_000.0
LOOKS_PER_TTL = 3
CLOCK_LIMIT_US = 5 * 60_000_000


class NodeHealth(StrEnum):
    """The coordinator's verdict on one incarnation of a node."""

    LIVE = "live"
    UNSURE = "unsure"  # unresponsive, but not probed yet, or one of too many such nodes
    GONE = "gone"


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """What the coordinator knows about one node. A time is None if the event has not happened.

    Attributes:
        heard_ms: when the newest Status frame of this incarnation arrived.
        unreached_ms: when the newest failed attempt to reach the node began.
        missed_ms: since when the attempts to reach it have been failing.
        lapsed_ms: since when its session has counted as expired.
        buried: whether it was declared GONE and has not been seen alive since.
        refused_ms: when it last refused the coordinator's signature because their clocks differ.
        health: what its newest Status frame said about its probes.
        is_stopping: whether that frame said that its process is shutting down.
    """

    record: NodeRecord
    sighting: Sighting
    heard_ms: float | None = None
    unreached_ms: float | None = None
    missed_ms: float | None = None
    lapsed_ms: float | None = None
    buried: bool = False
    deserted: bool = False  # its address refuses connections, or no member reaches it
    clock_off_us: int = 0
    refused_ms: float | None = None
    health: HealthReport | None = None
    is_stopping: bool = False

    @property
    def runs_unheard(self) -> bool:
        """Whether it has sent a heartbeat well after the attempts to reach it began to fail."""
        beat_ms = self.sighting.seen_ms - self.sighting.silent_ms
        return self.missed_ms is not None and beat_ms - self.missed_ms >= LONG_UNHEARD_MS

    def is_heard(self, now_ms: float) -> bool:
        """Return whether its Status stream has delivered a frame recently."""
        return self.heard_ms is not None and now_ms - self.heard_ms < HEARD_MS

    def refuses(self, now_ms: float) -> bool:
        """Return whether it has recently refused the coordinator because their clocks differ."""
        return self.refused_ms is not None and now_ms - self.refused_ms < LONG_UNHEARD_MS

    def missed_for_ms(self, now_ms: float) -> float:
        """Return how long the attempts to reach it have been failing."""
        return 0.0 if self.missed_ms is None else now_ms - self.missed_ms

    def ttl_ms(self, usual_ms: float) -> float:
        """Return how long its record may stay unchanged before the session expires."""
        return max(usual_ms, self.record.ttl_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """What the coordinator knows about all nodes.

    Attributes:
        mass_ms: since when too many nodes have been unresponsive, or None if that is not the case.
        is_read: whether the records have been read once. Until then, a missing node is not GONE.
        sick: the reason for each member that ``sickness.py`` has judged sick.
    """

    nodes: Mapping[str, Node] = field(default_factory=dict)
    mass_ms: float | None = None
    is_read: bool = False
    sick: Mapping[str, str] = field(default_factory=dict)

    def sickness(self, node: str) -> str:
        """Return why the node's member is sick, or ""."""
        return self.sick.get(member_of(node), "") if self.sick else ""

    def standing(self, node: str, incarnation: str, now_ms: float, ttl_ms: float) -> NodeHealth:
        """Return the health of one incarnation of a node."""
        if not self.is_read:
            return NodeHealth.UNSURE
        seen = self.nodes.get(node)
        if seen is None or seen.record.incarnation != incarnation or not seen.record.is_up:
            return NodeHealth.GONE
        if seen.deserted:
            return NodeHealth.GONE
        if seen.is_heard(now_ms) or seen.lapsed_ms is None:
            return NodeHealth.LIVE
        if seen.buried:
            return NodeHealth.GONE
        if seen.heard_ms is not None and now_ms - seen.heard_ms < LONG_UNHEARD_MS:
            return NodeHealth.UNSURE
        ask_from_ms = seen.lapsed_ms
        if self.mass_ms is not None:
            ask_from_ms = max(ask_from_ms, self.mass_ms + seen.ttl_ms(ttl_ms))
        is_asked = seen.unreached_ms is not None and seen.unreached_ms >= ask_from_ms
        return NodeHealth.GONE if is_asked else NodeHealth.UNSURE

    def fit(self, now_ms: float, level: int) -> dict[str, NodeRecord]:
        """Return the nodes that may be given new pchannels at the feature level ``level``."""
        eligible = self.eligible(now_ms, level)
        return {name: record for name, record in eligible.items() if not self.sickness(name)}

    def eligible(self, now_ms: float, level: int) -> dict[str, NodeRecord]:
        """Return the nodes that are fit, or would be if they were not sick."""
        usual_us = self.usual_clock_off_us(now_ms)
        return {
            name: record
            for name, seen in self.nodes.items()
            if seen.is_heard(now_ms)
            and (record := seen.record).is_up
            and not (record.draining or record.frozen or seen.is_stopping)
            and record.features_min <= level <= record.features_max
            and abs(seen.clock_off_us - usual_us) <= CLOCK_LIMIT_US
        }

    def usual_clock_off_us(self, now_ms: float) -> int:
        """Return the median clock offset of the members, because our own clock may be the wrong one.

        Our own clock takes part only while at most two members respond. Beyond that it is left out,
        because it would count twice if the coordinator shares a machine with a node.
        """
        heard = {
            member_of(name): seen.clock_off_us
            for name, seen in self.nodes.items()
            if seen.is_heard(now_ms)
        }.values()
        found = sorted(heard if len(heard) > 2 else [0, *heard])
        middle = found[(len(found) - 1) // 2], found[len(found) // 2]
        # Of two middle values, take the one closer to our own clock.
        return min(middle, key=abs)


def looked_at(
    before: Fleet,
    records: Mapping[str, tuple[NodeRecord, str]],
    now_ms: float,
    ttl_ms: float,
    *,
    announced: Mapping[str, str] = MappingProxyType({}),
) -> Fleet:
    """Return the fleet after all node records were read.

    A node whose record is missing is treated like one whose session has expired, so it is probed.

    Args:
        records: each node's record and its version, by name.
        announced: the incarnations that hold a lease in the store, which counts as a heartbeat.
    """
    nodes = {
        name: replace(node, lapsed_ms=now_ms if node.lapsed_ms is None else node.lapsed_ms)
        for name, node in before.nodes.items()
        if name not in records and node.record.is_up and not node.buried
    }
    for name, (record, version) in records.items():
        is_present = announced.get(name) == record.incarnation
        nodes[name] = _looked(
            before.nodes.get(name), record, version, now_ms, ttl_ms, is_present=is_present
        )
    nodes = {name: nodes[name] for name in sorted(nodes)}
    return _judged(replace(before, nodes=nodes, is_read=True), now_ms, ttl_ms)


def heard(
    before: Fleet,
    node: str,
    incarnation: str,
    now_ms: float,
    *,
    clock_off_us: int = 0,
    health: HealthReport | None = None,
    is_stopping: bool = False,
) -> Fleet:
    """Return the fleet after a Status frame from that incarnation of the node."""
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    seen = replace(
        seen,
        heard_ms=now_ms,
        missed_ms=None,
        buried=False,
        deserted=False,
        clock_off_us=clock_off_us,
        refused_ms=None,
        health=health,
        is_stopping=is_stopping,
    )
    return replace(before, nodes={**before.nodes, node: seen})


def unreached(
    before: Fleet, node: str, incarnation: str, began_ms: float, now_ms: float, ttl_ms: float
) -> Fleet:
    """Return the fleet after a failed attempt, begun at ``began_ms``, to reach an incarnation."""
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    missed_ms = seen.missed_ms
    if missed_ms is None:
        missed_ms = began_ms if seen.heard_ms is None else max(began_ms, seen.heard_ms)
    seen = replace(seen, unreached_ms=began_ms, missed_ms=missed_ms)
    return _judged(replace(before, nodes={**before.nodes, node: seen}), now_ms, ttl_ms)


def refused(before: Fleet, node: str, incarnation: str, now_ms: float, clock_off_us: int) -> Fleet:
    """Return the fleet after that incarnation refused a signature because the clocks differ."""
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    seen = replace(seen, refused_ms=now_ms, clock_off_us=clock_off_us)
    return replace(before, nodes={**before.nodes, node: seen})


def deserted(before: Fleet, node: str, incarnation: str) -> Fleet:
    """Return the fleet after that incarnation refused connections or no member could reach it.

    If it is in fact alive behind a firewall, it loses its pchannels once, and gets no new ones
    until it responds again.
    """
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    seen = replace(seen, deserted=True, heard_ms=None)
    return replace(before, nodes={**before.nodes, node: seen})


def look_after_ms(fleet: Fleet, usual_ms: float, news_age_ms: float) -> float:
    """Return the delay before the records are read again.

    Records have long ttls in stores where requests cost money. Reading three times per ttl is
    enough there, except soon after a change.
    """
    ttls = [
        node.record.ttl_ms
        for node in fleet.nodes.values()
        if node.record.is_up and not (node.buried or node.deserted)
    ]
    if news_age_ms < NEWS_MS:
        return usual_ms
    return max(usual_ms, min(ttls, default=0) / LOOKS_PER_TTL)


def _looked(
    before: Node | None,
    record: NodeRecord,
    version: str,
    now_ms: float,
    ttl_ms: float,
    *,
    is_present: bool,
) -> Node:
    if before is None or before.record.incarnation != record.incarnation:
        return Node(record=record, sighting=looked(None, version, now_ms))
    ttl_ms = before.ttl_ms(ttl_ms)
    # After a long gap between reads the store may have been down, so nobody could send heartbeats.
    was_blind = now_ms - before.sighting.seen_ms > ttl_ms / 2
    sighting = looked(
        None if was_blind else before.sighting,
        version,
        now_ms,
        is_present=is_present,
        gap_limit_ms=max(GAP_LIMIT_MS, record.ttl_ms / 2),
    )
    if sighting.silent_ms < ttl_ms:
        return replace(before, record=record, sighting=sighting, lapsed_ms=None, buried=False)
    lapsed_ms = now_ms if before.lapsed_ms is None else before.lapsed_ms
    return replace(before, record=record, sighting=sighting, lapsed_ms=lapsed_ms)


def _judged(fleet: Fleet, now_ms: float, ttl_ms: float) -> Fleet:
    """Note whether too many unburied nodes are unresponsive, then bury those that are GONE."""
    up = [node for node in fleet.nodes.values() if node.record.is_up and not node.buried]
    silent = [node for node in up if not node.is_heard(now_ms)]
    is_mass = 2 * len(silent) > len(up) and len(silent) > 1
    since_ms = now_ms if fleet.mass_ms is None else fleet.mass_ms
    fleet = replace(fleet, mass_ms=since_ms if is_mass else None)
    buried = {
        node.record.node: replace(node, buried=True)
        for node in silent
        if node.lapsed_ms is not None
        and fleet.standing(node.record.node, node.record.incarnation, now_ms, ttl_ms)
        is NodeHealth.GONE
    }
    return replace(fleet, nodes={**fleet.nodes, **buried}) if buried else fleet
