"""Plans how to even out the partitions over the processes, by moving and splitting logs.

A split is permanent and a busy log costs requests, so whole logs are moved first, and small
differences are left alone. Each kind of step is tried within a zone first, because consumers are
assigned the partitions of their own zone. The partitions of one log count as equally busy.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from woodpecker.streaming.core.cluster.balance import NO_ZONES, SMALL
from woodpecker.streaming.core.cluster.bill import Bill
from woodpecker.streaming.core.splits.layout import MOST_SPLITS
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests.splits import ProcessShare, RebalanceStep

# Under load, this part of a log's weight follows its traffic, and the rest its partitions.
TRAFFIC_PART = 0.9
# A new log must take at least this part of what one process should carry.
LEAST_PART = 0.1
BUSY_BYTES_S = 1_000_000
IDLE_PART = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLoad:
    """A log's leader, partitions and traffic. ``is_own`` marks a dedicated log."""

    node: str
    vcids: Sequence[int]
    bytes_s: float = 0.0
    is_own: bool = False


def weights(partitions: Mapping[str, int], bytes_s: Mapping[str, float]) -> dict[str, float]:
    """Return the part of the service's load that each log with partitions carries."""
    count, traffic = sum(partitions.values()), sum(bytes_s[name] for name in partitions)
    part = TRAFFIC_PART if traffic >= SMALL.bytes_s else 0.0
    return {
        name: (1 - part) * held / count + part * bytes_s[name] / max(traffic, 1.0)
        for name, held in partitions.items()
        if held
    }


def plan(
    logs: Mapping[str, LogLoad],
    nodes: Sequence[str],
    zones: Mapping[str, str] = NO_ZONES,
    most_splits: int = MOST_SPLITS,
) -> list[RebalanceStep]:
    """Return the steps that even out the load of ``nodes``. The logs of other nodes stay put."""
    logs = {name: log for name, log in sorted(logs.items()) if log.vcids and log.node in nodes}
    if not logs:
        return []
    draft = _Draft(logs, nodes, zones, most_splits)
    # Every change lowers the sum of the squared loads, so this ends.
    while draft.improve():
        pass
    return [step for name, log in logs.items() for step in _steps(name, log, draft.parts[name])]


class _Draft:
    """A plan that is being improved.

    Attributes:
        parts: for each log, how many of its partitions each node gets. Each part becomes one log.
    """

    def __init__(
        self,
        logs: Mapping[str, LogLoad],
        nodes: Sequence[str],
        zones: Mapping[str, str],
        most_splits: int,
    ) -> None:
        counts = {name: len(log.vcids) for name, log in logs.items()}
        found = weights(counts, {name: log.bytes_s for name, log in logs.items()})
        self.parts = {name: Counter({log.node: counts[name]}) for name, log in logs.items()}
        # The loads are scaled so that each node should carry 1.
        self._unit = {name: len(nodes) * found[name] / counts[name] for name in logs}
        self._loads = dict.fromkeys(sorted(nodes), 0.0)
        for name, log in logs.items():
            self._loads[log.node] += self._unit[name] * counts[name]
        self._zones = zones
        self._splits_left = most_splits
        self._most_parts = {
            name: 1 if log.is_own else len(set(map(slot_of, log.vcids)))
            for name, log in logs.items()
        }

    def improve(self) -> bool:
        """Make the cheapest kind of change that helps. Return False if none does."""
        if self._move_parts(in_zone=True) or self._move_parts(in_zone=False):
            return True
        # A move between two splits would only fill a node that the next split fills anyway.
        has_split = False
        while self._split_a_part(in_zone=True) or self._split_a_part(in_zone=False):
            has_split = True
        return has_split

    def _move_parts(self, *, in_zone: bool) -> bool:
        has_moved = False
        for name, source in self._heaviest_parts():
            target, count = self._target(source, in_zone=in_zone), self.parts[name][source]
            if target is not None and self._helps(name, source, target, count):
                self._shift(name, source, target, count)
                has_moved = True
        return has_moved

    def _split_a_part(self, *, in_zone: bool) -> bool:
        for name, source in self._heaviest_parts():
            parts, unit = self.parts[name], self._unit[name]
            target = self._target(source, in_zone=in_zone) if parts[source] > 1 else None
            if target is None:
                continue
            is_new = target not in parts
            if is_new and (self._splits_left <= 0 or len(parts) >= self._most_parts[name]):
                continue
            wanted = min(self._loads[source] - 1, 1 - self._loads[target])
            least = math.ceil(_rounded(LEAST_PART / unit)) if is_new else 1
            count = max(least, min(round(_rounded(wanted / unit)), parts[source] - 1))
            if count < parts[source] and self._helps(name, source, target, count):
                self._shift(name, source, target, count)
                return True
        return False

    def _heaviest_parts(self) -> list[tuple[str, str]]:
        found = [
            (-_rounded(self._loads[node]), -_rounded(count * self._unit[name]), name, node)
            for name, parts in self.parts.items()
            for node, count in parts.items()
        ]
        return [(name, node) for _, _, name, node in sorted(found)]

    def _target(self, source: str, *, in_zone: bool) -> str | None:
        """Return the node that should relieve ``source``. A tie goes to the zone with less load."""
        loads, zone_of = self._loads, self._zones.get
        if _rounded(loads[source]) <= 1:
            return None
        by_zone: dict[str | None, float] = defaultdict(float)
        for node, load in loads.items():
            by_zone[zone_of(node)] += load
        allowed = (node for node in loads if not in_zone or zone_of(node) == zone_of(source))
        return min(
            (node for node in allowed if _rounded(loads[node]) < 1),
            key=lambda node: (_rounded(loads[node]), _rounded(by_zone[zone_of(node)])),
            default=None,
        )

    def _helps(self, name: str, source: str, target: str, count: int) -> bool:
        """Return whether the target would still carry clearly less than the source does now."""
        after = self._loads[target] + count * self._unit[name]
        return _rounded(self._loads[source] - after) >= LEAST_PART

    def _shift(self, name: str, source: str, target: str, count: int) -> None:
        before = self.parts[name]
        self.parts[name] = before - Counter({source: count}) + Counter({target: count})
        self._splits_left -= len(self.parts[name]) - len(before)
        self._loads[source] -= count * self._unit[name]
        self._loads[target] += count * self._unit[name]


def _rounded(load: float) -> float:
    """Drop the rounding errors of sums, so that equal loads compare as equal."""
    return round(load, 9)


def _steps(name: str, log: LogLoad, wanted: Mapping[str, int]) -> list[RebalanceStep]:
    """Deal a log's slots out in turn. A topic's vcids are adjacent, so this spreads every topic."""
    slots: dict[str, list[int]] = defaultdict(list)
    dealt: Counter[str] = Counter()
    for slot, size in Counter(map(slot_of, sorted(log.vcids))).items():
        _, node = min(((dealt[node] + size / 2) / count, node) for node, count in wanted.items())
        slots[node].append(slot)
        dealt[node] += size
    keeper = log.node if log.node in dealt else dealt.most_common(1)[0][0]
    return [
        RebalanceStep(
            pchannel=name,
            source=log.node,
            target=node,
            partitions=dealt[node],
            slots=() if node == keeper else tuple(sorted(slots[node])),
        )
        for node in sorted(dealt)
        if node != log.node
    ]


def shares(
    logs: Mapping[str, LogLoad], nodes: Sequence[str], steps: Sequence[RebalanceStep]
) -> list[ProcessShare]:
    """Count the partitions of each process before and after the steps."""
    before = Counter(dict.fromkeys(nodes, 0))
    for log in logs.values():
        before[log.node] += len(log.vcids)
    after = before.copy()
    for step in steps:
        after[step.source] -= step.partitions
        after[step.target] += step.partitions
    return [ProcessShare(node=one, before=before[one], after=after[one]) for one in sorted(before)]


def added_per_month(bill: Bill | None, steps: Sequence[RebalanceStep]) -> float | None:
    """Return what the new logs cost if each writes as often as the busiest log does now."""
    if bill is None:
        return None
    added = sum(bool(step.slots) for step in steps) * max(bill.blocks, default=0.0)
    return min(added, max(0.0, bill.limit - bill.total)) if bill.limit else added


def imbalance(bytes_s: Mapping[str, float]) -> str:
    """Describe a busy process and an idle one, given the traffic of each, or return ""."""
    ranked = sorted((rate, node) for node, rate in bytes_s.items())
    if not ranked:
        return ""
    (least, idle), (most, busy) = ranked[0], ranked[-1]
    if most < BUSY_BYTES_S or least >= IDLE_PART * most:
        return ""
    return (
        f"{busy} receives {most / 1e6:,.1f} MB/s, while {idle} receives {least / 1e6:,.1f} MB/s. "
        "Rebalancing would spread the partitions."
    )
