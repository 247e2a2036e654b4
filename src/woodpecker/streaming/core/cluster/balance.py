"""Which node gets a pchannel, and which pchannels are worth moving. Pure, deterministic.

A node's score is 0.5 of its bytes/s, 0.3 of its memory and 0.2 of its number of pchannels, each relative to
the mean of all nodes; a mean that is next to nothing counts as ``SMALL``, so that idle pchannels are spread by
their number. Placements are sticky: a move must make the two nodes concerned more equal by more
than ``GAIN_LEAST``. Ties go to the zone with less load, and then to the smaller id.

Moves within a zone come first, because consumers are assigned the partitions of their own zone.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType

from woodpecker.lazy_dataclasses import dataclass

GAIN_LEAST = 0.05
WEIGHTS = (0.5, 0.3, 0.2)  # bytes/s, memory, count
NO_ZONES: Mapping[str, str] = MappingProxyType({})


@dataclass(frozen=True, slots=True, kw_only=True)
class PchannelLoad:
    """Of a pchannel, or the sum of several."""

    bytes_s: float = 0.0
    memory_bytes: int = 0
    count: int = 1

    def __add__(self, other: PchannelLoad) -> PchannelLoad:
        return PchannelLoad(
            bytes_s=self.bytes_s + other.bytes_s,
            memory_bytes=self.memory_bytes + other.memory_bytes,
            count=self.count + other.count,
        )


NOTHING = PchannelLoad(count=0)
SMALL = PchannelLoad(bytes_s=64 * 1024, memory_bytes=16 << 20)  # of a node


@dataclass(frozen=True, slots=True, kw_only=True)
class Move:
    """One pchannel, from one node to another."""

    pchannel: str
    source: str
    target: str


def total(loads: Mapping[str, PchannelLoad]) -> PchannelLoad:
    """The sum."""
    return sum(loads.values(), NOTHING)


def lightest(
    nodes: Mapping[str, PchannelLoad], fit: Collection[str], zones: Mapping[str, str] = NO_ZONES
) -> str | None:
    """The fit node with the lowest score; None: none is fit. ``nodes``: the total of each."""
    return _lightest(nodes, _Scores(nodes), fit, zones)


def _lightest(
    nodes: Mapping[str, PchannelLoad],
    scores: _Scores,
    fit: Collection[str],
    zones: Mapping[str, str],
) -> str | None:
    by_zone: dict[str | None, float] = defaultdict(float)
    for node, load in nodes.items():
        by_zone[zones.get(node)] += scores.of(load)
    return min(
        fit,
        key=lambda node: (scores.of(nodes.get(node, NOTHING)), by_zone[zones.get(node)], node),
        default=None,
    )


def alternate_zones(pchannels: Sequence[str], zones: Mapping[str, str], first: str) -> list[str]:
    """Order pchannels so that the partitions of a topic take turns among the zones.

    ``zones`` is keyed by pchannel. ``first`` already has the topic's first partition, so it comes last.
    """
    taken = Counter([zones.get(first)])
    turns = {first: len(pchannels) + 1}
    for name in pchannels:
        if name != first:
            zone = zones.get(name)
            turns[name] = taken[zone] if zone else 0
            taken[zone] += 1
    return sorted(pchannels, key=turns.__getitem__)


def has_lean(nodes: Mapping[str, Mapping[str, PchannelLoad]], fit: Collection[str]) -> bool:
    """Whether a fit node has less than half of the pchannels that a node has on average."""
    mean = sum(map(len, nodes.values())) / max(1, len(nodes))
    return any(len(nodes[node]) < mean / 2 for node in fit if node in nodes)


def moves(
    nodes: Mapping[str, Mapping[str, PchannelLoad]],
    movable: Collection[str],
    fit: Collection[str],
    limit: int,
    zones: Mapping[str, str] = NO_ZONES,
    keep_even: Mapping[str, float] | None = None,
) -> list[Move]:
    """The best moves, one after another, each judged with those before it done.

    Args:
        nodes: what each living node holds, by pchannel. movable: pchannels that may be moved.
        fit: nodes that may be given something.
        zones: the zone of each node that has one.
        keep_even: other weights of the pchannels, which no move may spread less evenly.
    """
    held = {node: dict(pchannels) for node, pchannels in nodes.items()}
    totals = {node: total(pchannels) for node, pchannels in held.items()}
    scores = _Scores(totals)
    found: list[Move] = []
    free = set(movable)
    scopes = [
        {node: pchannels for node, pchannels in held.items() if zones.get(node) == zone}
        for zone in sorted(set(zones.values()))
    ]
    while len(found) < limit:
        candidates = (
            _best_move(scope, totals, scores, free, target, keep_even or {})
            for scope in (*scopes, held)
            if (target := _lightest(totals, scores, scope.keys() & fit, zones))
        )
        best = next(filter(None, candidates), None)
        if best is None:
            break
        load = held[best.source].pop(best.pchannel)
        held[best.target][best.pchannel] = load
        totals[best.source] = total(held[best.source])
        totals[best.target] = totals[best.target] + load
        free.discard(best.pchannel)
        found.append(best)
    return found


def _best_move(
    held: Mapping[str, Mapping[str, PchannelLoad]],
    totals: Mapping[str, PchannelLoad],
    scores: _Scores,
    free: Collection[str],
    target: str,
    keep_even: Mapping[str, float],
) -> Move | None:
    """Return the move to ``target`` that gains most, or None if none gains enough."""
    low = scores.of(totals[target])
    even = {node: sum(keep_even.get(name, 0.0) for name in held[node]) for node in held}
    best: tuple[float, str, str] | None = None
    for source in sorted(held):
        high = scores.of(totals[source])
        if source == target or high <= low:
            continue
        for name, load in held[source].items():
            if name not in free or keep_even.get(name, 0.0) > max(0.0, even[source] - even[target]):
                continue
            weight = scores.of(load)
            before, after = high**2 + low**2, (high - weight) ** 2 + (low + weight) ** 2
            gain = before - after
            if gain > GAIN_LEAST * before:
                best = min(best or (0.0, "", ""), (-gain, source, name))
    return None if best is None else Move(source=best[1], pchannel=best[2], target=target)


class _Scores:
    """Scores relative to the mean of these nodes."""

    def __init__(self, nodes: Mapping[str, PchannelLoad]) -> None:
        whole, count = total(nodes), max(1, len(nodes))
        means = (
            max(whole.bytes_s / count, SMALL.bytes_s),
            max(whole.memory_bytes / count, SMALL.memory_bytes),
            max(whole.count / count, SMALL.count),
        )
        self._factors = tuple(weight / mean for weight, mean in zip(WEIGHTS, means, strict=True))

    def of(self, load: PchannelLoad) -> float:
        bytes_s, memory, count = self._factors
        return load.bytes_s * bytes_s + load.memory_bytes * memory + load.count * count
