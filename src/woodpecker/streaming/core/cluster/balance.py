"""Chooses the least loaded node for a pchannel that has no leader.

A node's score is a weighted sum of its throughput, its memory and its number of pchannels, each
divided by the mean of all nodes. A mean counts as at least ``SMALL``, so that noise does not decide
and idle pchannels are spread by their number. Ties go to the zone with less load, and then to the
smaller id, so the choice is deterministic.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType

from woodpecker.base.lazy_dataclasses import dataclass

WEIGHTS = (0.5, 0.3, 0.2)  # bytes/s, memory, count
NO_ZONES: Mapping[str, str] = MappingProxyType({})


@dataclass(frozen=True, slots=True, kw_only=True)
class PchannelLoad:
    """The load of one pchannel, or of several. ``bytes_s`` includes the load of requests."""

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


def total(loads: Mapping[str, PchannelLoad]) -> PchannelLoad:
    """Return the sum of the loads."""
    return sum(loads.values(), NOTHING)


def lightest(
    nodes: Mapping[str, PchannelLoad], fit: Collection[str], zones: Mapping[str, str] = NO_ZONES
) -> str | None:
    """Return the node in ``fit`` with the lowest score, or None if ``fit`` is empty.

    ``nodes`` has the total load of each node.
    """
    scores = _Scores(nodes)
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
