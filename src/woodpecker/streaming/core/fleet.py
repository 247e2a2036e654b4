"""Which streaming nodes live, as one coordinator sees it (pure).

A node lives while its record changes or its Status stream speaks. A session that has lapsed says little: the
node is asked directly, and only one that cannot be reached either is GONE. A process that was replaced by
another of its name, has said goodbye, or whose address refuses connections, is GONE at once, and soon if other members do
not reach it either (``hearing.py``). When more than half of the nodes are unheard it is more likely we who hear nothing:
a ttl passes, and each is asked again, before anybody is believed dead.
After an outage of the metadata store all sessions begin anew.

All times are of the coordinator's own monotonic clock, milliseconds.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from types import MappingProxyType

from woodpecker.core.membership import GAP_LIMIT_MS, Sighting, looked
from woodpecker.streaming.core.records import NodeRecord

HEARD_MS = 3_000.0  # a Status stream beats each second
LONG_UNHEARD_MS = 5_000.0  # who is lost together with others is unheard together with them by then
NEWS_MS = 60_000.0  # who has gone often comes back soon
LOOKS_PER_TTL = 3
CLOCK_LIMIT_US = 5 * 60_000_000


class NodeHealth(StrEnum):
    """Of one life of a node."""

    LIVE = "live"
    UNSURE = "unsure"  # silent, and not yet asked, or too many are
    GONE = "gone"


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """What is known of one node. Times None: never.

    ``heard_ms``: of the newest Status frame of this incarnation. ``unreached_ms``: when the newest attempt
    began that has failed. ``missed_ms``: since when it is tried in vain. ``lapsed_ms``: since when the session counts as lapsed. ``buried``: it was judged
    GONE and has not been seen to live since.
    """

    record: NodeRecord
    sighting: Sighting
    heard_ms: float | None = None
    unreached_ms: float | None = None
    missed_ms: float | None = None
    lapsed_ms: float | None = None
    buried: bool = False
    deserted: bool = False  # its address refuses connections, or nobody hears it
    clock_off_us: int = 0

    def is_heard(self, now_ms: float) -> bool:
        """Whether its Status stream speaks."""
        return self.heard_ms is not None and now_ms - self.heard_ms < HEARD_MS

    def missed_for_ms(self, now_ms: float) -> float:
        """For how long it was tried in vain."""
        return 0.0 if self.missed_ms is None else now_ms - self.missed_ms

    def ttl_ms(self, usual_ms: float) -> float:
        """For how long its record may stand still."""
        return max(usual_ms, self.record.ttl_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fleet:
    """All nodes, and since when too many of them are silent (None: they are not).

    ``is_read``: their records were read once. Before, a node that is not here is not gone: nobody has looked.
    """

    nodes: Mapping[str, Node] = field(default_factory=dict)
    mass_ms: float | None = None
    is_read: bool = False

    def standing(self, node: str, incarnation: str, now_ms: float, ttl_ms: float) -> NodeHealth:
        """Of one life of a node."""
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

    def is_fit(self, node: str, now_ms: float, level: int) -> bool:
        """Whether the node may be given something new; ``level``: of the features in force."""
        seen = self.nodes.get(node)
        if seen is None or not seen.is_heard(now_ms):
            return False
        record = seen.record
        return (
            record.is_up
            and not (record.draining or record.frozen)
            and record.features_min <= level <= record.features_max
            and abs(seen.clock_off_us - self.usual_clock_off_us(now_ms)) <= CLOCK_LIMIT_US
        )

    def usual_clock_off_us(self, now_ms: float) -> int:
        """Of the clock that most agree on: this coordinator's own may be the wrong one.

        Ours counts while few are heard; later not, for on a node's machine it would count twice.
        """
        heard = [seen.clock_off_us for seen in self.nodes.values() if seen.is_heard(now_ms)]
        found = sorted(heard if len(heard) > 2 else [0, *heard])
        middle = found[(len(found) - 1) // 2], found[len(found) // 2]
        return min(middle, key=abs)  # of two the one nearer to ours


def looked_at(
    before: Fleet,
    records: Mapping[str, tuple[NodeRecord, str]],
    now_ms: float,
    ttl_ms: float,
    *,
    announced: Mapping[str, str] = MappingProxyType({}),
) -> Fleet:
    """The fleet after all records (with their versions, by name) were read.

    ``announced``: incarnations that the store itself says to live: as good as a beat.
    One that is missing says no more than a session that has lapsed: its node is asked.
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
    return _judged(Fleet(nodes=nodes, mass_ms=before.mass_ms, is_read=True), now_ms, ttl_ms)


def heard(
    before: Fleet, node: str, incarnation: str, now_ms: float, *, clock_off_us: int = 0
) -> Fleet:
    """The fleet after a Status frame of that life of the node."""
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
    )
    return replace(before, nodes={**before.nodes, node: seen})


def unreached(
    before: Fleet, node: str, incarnation: str, began_ms: float, now_ms: float, ttl_ms: float
) -> Fleet:
    """The fleet after an attempt to reach that life of the node, begun at ``began_ms``, has failed."""
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    missed_ms = seen.missed_ms
    if missed_ms is None:
        missed_ms = began_ms if seen.heard_ms is None else max(began_ms, seen.heard_ms)
    seen = replace(seen, unreached_ms=began_ms, missed_ms=missed_ms)
    return _judged(replace(before, nodes={**before.nodes, node: seen}), now_ms, ttl_ms)


def deserted(before: Fleet, node: str, incarnation: str) -> Fleet:
    """The fleet after that life of the node was found to be gone: its address refuses connections, or nobody hears it.

    Should it live behind a wall, it loses its pchannels once, and gets none until it is heard again.
    """
    seen = before.nodes.get(node)
    if seen is None or seen.record.incarnation != incarnation:
        return before
    seen = replace(seen, deserted=True, heard_ms=None)
    return replace(before, nodes={**before.nodes, node: seen})


def look_after_ms(fleet: Fleet, usual_ms: float, news_age_ms: float) -> float:
    """When to read the records again.

    Where each may stand still for long that costs money: a third of that time is enough, but not soon after news.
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
    # perhaps nobody could write meanwhile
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
    """Look for mass loss among those not yet buried, then bury who is gone."""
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
