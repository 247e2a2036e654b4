"""Plans how to even out the load of the processes, by moving and splitting logs.

A split is permanent and a busy log costs requests, so whole logs are moved first, and small
differences are left alone. Each kind of step is tried within a zone first, because consumers are
assigned the partitions of their own zone. The load is what each slot receives and serves,
and the time of its requests. A log's groups and transactional ids are one more slot, which
has no partitions and stays in the log when that is split.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import field, replace
from functools import cached_property

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.cluster.balance import NO_ZONES, SMALL
from woodpecker.streaming.core.cluster.bill import Bill
from woodpecker.streaming.core.cluster.placement import LOGS_PER_PROCESS
from woodpecker.streaming.core.cluster.traffic import COORDINATION, IDLE, SlotRate, load_of
from woodpecker.streaming.core.splits.layout import MOST_SPLITS
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests.splits import ProcessShare, RebalanceStep

# Under load, this part of a weight follows the traffic, and the rest the number of partitions.
TRAFFIC_PART = 0.9
# A change must be worth at least this part of what one process should carry.
LEAST_PART = 0.1
BUSY_BYTES_S = 1_000_000
IDLE_PART = 0.25
MOST_HOT = 3  # partitions that are named


class Vcids(tuple[int, ...]):  # noqa: SLOT001  it remembers its counts
    """The partitions of a log."""

    @cached_property
    def by_slot(self) -> Mapping[int, int]:
        """The number of partitions in each slot, in the order of their lowest vcids."""
        return Counter(map(slot_of, sorted(self)))


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLoad:
    """A log's leader, partitions and traffic by slot. ``is_own`` marks a dedicated log."""

    node: str
    vcids: Sequence[int]
    rates: Mapping[int, SlotRate] = field(default_factory=dict)
    is_own: bool = False
    mode: str = ""  # the mode that it is pinned to, if any

    def slots(self) -> dict[int, tuple[int, float, float]]:
        """Return the partitions, bytes and requests' time of each slot, by its lowest vcid."""
        vcids = self.vcids if isinstance(self.vcids, Vcids) else Vcids(self.vcids)
        counts = dict(vcids.by_slot)
        if self.coordination_us:
            counts[COORDINATION] = 0
        rows = ((slot, n, self.rates.get(slot, IDLE)) for slot, n in counts.items())
        return {slot: (n, rate.bytes_s, rate.request_us) for slot, n, rate in rows}

    @property
    def coordination_us(self) -> float:
        """The time a second that counts for its groups and transactional ids."""
        return self.rates.get(COORDINATION, IDLE).request_us

    @property
    def is_used(self) -> bool:
        """Whether it has partitions, or groups that count."""
        return bool(self.vcids or self.coordination_us)

    @property
    def load(self) -> float:
        """The load of all its slots."""
        return sum(load_of(bytes_s, time_us) for _, bytes_s, time_us in self.slots().values())


def total_bytes_s(rates: Mapping[int, SlotRate]) -> float:
    """Add up the traffic of a log's slots."""
    return sum(rate.bytes_s for rate in rates.values())


def total_request_us(rates: Mapping[int, SlotRate]) -> float:
    """Add up the time of their requests, and of the log's coordination."""
    return sum(rate.request_us for rate in rates.values())


def load_after(process: ProcessShare) -> float:
    """Return the load that a plan leaves a process with."""
    return load_of(process.after_bytes_s, process.after_request_us)


def weights(partitions: Mapping[str, float], loads: Mapping[str, float]) -> dict[str, float]:
    """Return the part of the service's load that each process carries."""
    count, traffic = sum(partitions.values()), sum(loads[name] for name in partitions)
    part = TRAFFIC_PART if traffic >= SMALL.bytes_s else 0.0
    return {
        name: (1 - part) * held / max(count, 1) + part * loads[name] / max(traffic, 1.0)
        for name, held in partitions.items()
    }


def plan(
    logs: Mapping[str, LogLoad],
    nodes: Sequence[str],
    zones: Mapping[str, str] = NO_ZONES,
    most_splits: int = MOST_SPLITS,
    *,
    is_bounded: bool = True,
) -> list[RebalanceStep]:
    """Return the steps that even out the load of ``nodes``. The logs of other nodes stay put.

    If ``is_bounded``, splits stop at two shared logs of each mode for each node, because every
    busy log costs requests and logs are never merged.
    """
    shared = Counter(log.mode for log in logs.values() if not log.is_own)
    bound = LOGS_PER_PROCESS * len(nodes) if is_bounded else math.inf
    room = {log.mode: bound - shared[log.mode] for log in logs.values()}
    logs = {name: log for name, log in sorted(logs.items()) if log.node in nodes}
    is_loaded = sum(log.load for log in logs.values()) >= SMALL.bytes_s
    if not is_loaded:
        logs = {name: replace(log, rates={}) for name, log in logs.items()}
    used = {name: log for name, log in logs.items() if log.is_used}
    draft = _Draft(used, nodes, zones, most_splits, room)
    # Every change lowers the sum of the squared loads, so this ends.
    while draft.improve():
        pass
    steps = [step for name, log in used.items() for step in _steps(name, log, draft.parts[name])]
    empty = {name: log.node for name, log in logs.items() if name not in used}
    # As soon as its groups count, such a log would leave a busy node again.
    has_groups = any(COORDINATION in logs[name].rates for name in empty)
    return steps + _spread_empty(empty, draft.counts(), zones, draft.busy() if has_groups else ())


def _spread_empty(
    owners: Mapping[str, str],
    others: Mapping[str, int],
    zones: Mapping[str, str],
    avoided: Collection[str],
) -> list[RebalanceStep]:
    """Even out the number of logs with the empty ones, which hold groups and get the next topics."""
    held = {node: [name for name in owners if owners[name] == node] for node in others}

    def count(node: str) -> int:
        return others[node] + len(held[node])

    while pairs := [
        (zones.get(source) != zones.get(target), count(target) - count(source), source, target)
        for source in held
        for target in held
        if held[source] and count(source) > count(target) + 1 and target not in avoided
    ]:
        _, _, source, target = min(pairs)
        held[target].append(held[source].pop())
    return [
        RebalanceStep(pchannel=name, source=owners[name], target=node, partitions=0)
        for node, names in held.items()
        for name in names
        if node != owners[name]
    ]


@dataclass(frozen=True, slots=True, order=True)
class _Slot:
    """A slot of one log. Its loads are scaled so that each node should carry 1.

    Attributes:
        rank: its place in the order of the log's vcids.
        weight: what the plan evens out.
        work: what alone justifies a new log: its load, or its partitions if all is idle.
    """

    rank: int
    number: int
    partitions: int
    weight: float
    work: float


class _Part:
    """The slots of one log that one node gets. They become one log."""

    def __init__(self, slots: Iterable[_Slot]) -> None:
        self.slots = sorted(slots)
        self.partitions = sum(slot.partitions for slot in self.slots)
        self.weight = sum(slot.weight for slot in self.slots)
        self.work = sum(slot.work for slot in self.slots)
        self.coordinates = any(slot.number == COORDINATION for slot in self.slots)

    def portion(self, weight: float, least_work: float) -> _Part:
        """Pick slots with about this weight and at least this work, but never all of them.

        The heavy ones are picked first, so that the light ones can make up the difference. Similar
        ones are picked in turn, which spreads every topic, because a topic's vcids are adjacent.
        """
        free = [slot for slot in self.slots if slot.number != COORDINATION]
        total = sum(slot.weight for slot in free)
        mean, share = total / len(free), weight / total
        picked, rest = list[_Slot](), list[_Slot]()
        owed = 0.0
        for slot in sorted(free, key=lambda slot: -round(math.log2(slot.weight / mean))):
            owed += share * slot.weight
            is_picked = _rounded(owed - slot.weight / 2) > 0
            (picked if is_picked else rest).append(slot)
            owed -= is_picked * slot.weight
        work = sum(slot.work for slot in picked)
        for slot in sorted(rest, key=lambda slot: slot.work):
            if slot.work and (not picked or _rounded(work - least_work) < 0):
                picked.append(slot)
                work += slot.work
        return _Part(picked[: len(self.slots) - 1])


class _Draft:
    """A plan that is being improved.

    Attributes:
        parts: for each log, the part that each node gets.
    """

    def __init__(
        self,
        logs: Mapping[str, LogLoad],
        nodes: Sequence[str],
        zones: Mapping[str, str],
        most_splits: int,
        room: Mapping[str, float],
    ) -> None:
        self.parts = {name: {logs[name].node: part} for name, part in _weighed(logs, len(nodes))}
        self._loads = dict.fromkeys(sorted(nodes), 0.0)
        self._work = dict(self._loads)
        for name, log in logs.items():
            self._loads[log.node] += self.parts[name][log.node].weight
            self._work[log.node] += self.parts[name][log.node].work
        self._zones = zones
        self._splits_left = most_splits
        self._room = dict(room)  # for more logs, by mode
        self._modes = {name: log.mode for name, log in logs.items()}
        self._dedicated = {name for name, log in logs.items() if log.is_own}

    def improve(self) -> bool:
        """Make the cheapest kind of change that helps. Return False if none does."""
        if self._move_parts(in_zone=True) or self._move_parts(in_zone=False):
            return True
        # A move between two splits would only fill a node that the next split fills anyway.
        has_split = False
        while self._split_a_part(in_zone=True) or self._split_a_part(in_zone=False):
            has_split = True
        return has_split or self._fill_an_idle_node()

    def counts(self) -> dict[str, int]:
        """Return how many logs each node gets."""
        found = Counter(node for parts in self.parts.values() for node in parts)
        return {node: found[node] for node in self._loads}

    def busy(self) -> list[str]:
        """Return the nodes that get more than the average."""
        return [node for node, load in self._loads.items() if _rounded(load) > 1]

    def _fill_an_idle_node(self) -> bool:
        """Beside one very busy log, even a node with several logs is below the average."""
        counts, zone_of = self.counts(), self._zones.get
        moves = [
            (zone_of(source) != zone_of(target), -_rounded(part.weight), name, source, target)
            for target in counts
            if not counts[target]
            for name, parts in self.parts.items()
            for source, part in parts.items()
            if counts[source] > 1
        ]
        if moves:
            _, _, name, source, target = min(moves)
            self._shift(name, source, target, self.parts[name][source])
        return bool(moves)

    def _move_parts(self, *, in_zone: bool) -> bool:
        def is_most_of_its_node(pair: tuple[str, str]) -> bool:
            name, node = pair
            return _rounded(2 * self.parts[name][node].weight - self._loads[node]) > 0

        has_moved = False
        # A move pauses producers, so quiet logs leave a busy one and not the other way round.
        for name, source in sorted(self._heaviest_parts(), key=is_most_of_its_node):
            target, part = self._target(source, in_zone=in_zone), self.parts[name][source]
            if target is not None and _helps(self._loads, source, target, part.weight, LEAST_PART):
                self._shift(name, source, target, part)
                has_moved = True
        return has_moved

    def _split_a_part(self, *, in_zone: bool) -> bool:
        for name, source in self._heaviest_parts():
            may_split = len(self.parts[name][source].slots) > 1 and name not in self._dedicated
            target = self._target(source, in_zone=in_zone) if may_split else None
            if target is not None and (portion := self._portion(name, source, target)):
                self._shift(name, source, target, portion)
                return True
        return False

    def _portion(self, name: str, source: str, target: str) -> _Part | None:
        """Return the slots of a log that ``target`` should take from ``source``, if that helps."""
        part, is_new = self.parts[name][source], target not in self.parts[name]
        if is_new and min(self._splits_left, self._room[self._modes[name]]) <= 0:
            return None
        # Beside a slot that is too busy for any process, a small relief is not worth a log.
        least = LEAST_PART * max(1, *(slot.work for slot in part.slots)) if is_new else 0.0
        portion = part.portion(min(self._loads[source] - 1, 1 - self._loads[target]), least)
        is_worth_a_log = _rounded(portion.work - least) >= 0 and _helps(
            self._work, source, target, portion.work, least
        )
        if not portion.slots or (is_new and not is_worth_a_log):
            return None
        return portion if _helps(self._loads, source, target, portion.weight, LEAST_PART) else None

    def _heaviest_parts(self) -> list[tuple[str, str]]:
        found = [
            (-_rounded(self._loads[node]), -_rounded(part.weight), name, node)
            for name, parts in self.parts.items()
            for node, part in parts.items()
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

    def _shift(self, name: str, source: str, target: str, moved: _Part) -> None:
        parts = self.parts[name]
        before = len(parts)
        if kept := set(parts.pop(source).slots).difference(moved.slots):
            parts[source] = _Part(kept)
        parts[target] = _Part(parts[target].slots + moved.slots) if target in parts else moved
        self._splits_left -= len(parts) - before
        self._room[self._modes[name]] -= len(parts) - before
        for loads, amount in ((self._loads, moved.weight), (self._work, moved.work)):
            loads[source] -= amount
            loads[target] += amount


def _weighed(logs: Mapping[str, LogLoad], nodes: int) -> Iterable[tuple[str, _Part]]:
    """Yield each log as one part. The weights of its slots add up as in ``weights``."""
    slots = {name: log.slots() for name, log in logs.items()}
    count = sum(len(log.vcids) for log in logs.values())
    traffic = sum(load_of(*row[1:]) for found in slots.values() for row in found.values())

    def weigh(rank: int, number: int, partitions: int, bytes_s: float, time_us: float) -> _Slot:
        by_count = nodes * partitions / max(count, 1)
        work = nodes * load_of(bytes_s, time_us) / traffic if traffic else by_count
        weight = (1 - TRAFFIC_PART) * by_count + TRAFFIC_PART * work
        return _Slot(rank, number, partitions, weight, work)

    for name, found in slots.items():
        yield name, _Part(weigh(rank, slot, *found[slot]) for rank, slot in enumerate(found))


def _helps(
    loads: Mapping[str, float], source: str, target: str, moved: float, least: float
) -> bool:
    """Return whether the target would still carry clearly less than the source does now."""
    return _rounded(loads[source] - loads[target] - moved - least) >= 0


def _rounded(load: float) -> float:
    """Drop the rounding errors of sums, so that equal loads compare as equal."""
    return round(load, 9)


def _steps(name: str, log: LogLoad, parts: Mapping[str, _Part]) -> list[RebalanceStep]:
    keeper = log.node if log.node in parts else max(parts, key=lambda node: parts[node].partitions)
    keeper = next((node for node in parts if parts[node].coordinates), keeper)
    return [
        RebalanceStep(
            pchannel=name,
            source=log.node,
            target=node,
            partitions=parts[node].partitions,
            slots=()
            if node == keeper
            else tuple(sorted(slot.number for slot in parts[node].slots)),
        )
        for node in sorted(parts)
        if not node == keeper == log.node
    ]


def shares(
    logs: Mapping[str, LogLoad], nodes: Sequence[str], steps: Sequence[RebalanceStep]
) -> list[ProcessShare]:
    """Return the partitions and the load of each process before and after the steps."""
    keepers = {step.pchannel: step.target for step in steps if not step.slots}
    takers = {(step.pchannel, slot): step.target for step in steps for slot in step.slots}
    before, after = Counter[str](), Counter[str]()
    before_bytes_s, after_bytes_s = defaultdict[str, float](float), defaultdict[str, float](float)
    before_us, after_us = defaultdict[str, float](float), defaultdict[str, float](float)
    for name, log in logs.items():
        for slot, (count, bytes_s, time_us) in log.slots().items():
            node = takers.get((name, slot)) or keepers.get(name, log.node)
            before[log.node] += count
            before_bytes_s[log.node] += bytes_s
            before_us[log.node] += time_us
            after_us[node] += time_us
            after[node] += count
            after_bytes_s[node] += bytes_s
    return [
        ProcessShare(
            node=node,
            before=before[node],
            after=after[node],
            before_bytes_s=round(before_bytes_s[node]),
            after_bytes_s=round(after_bytes_s[node]),
            before_request_us=round(before_us[node]),
            after_request_us=round(after_us[node]),
        )
        for node in sorted({*nodes, *(log.node for log in logs.values())})
    ]


def evens_traffic(processes: Sequence[ProcessShare]) -> bool:
    """Return whether a plan spreads the load clearly better, and not only idle partitions."""
    before = sum(
        load_of(process.before_bytes_s, process.before_request_us) ** 2 for process in processes
    )
    return sum(load_after(process) ** 2 for process in processes) < (1 - LEAST_PART) * before


def hot_slots(logs: Mapping[str, LogLoad], nodes: Sequence[str]) -> list[tuple[str, SlotRate]]:
    """Return the busiest slots that each exceed what one process should carry, with their logs."""
    traffic = sum(rate.load for log in logs.values() for rate in log.rates.values())
    least = max(SMALL.bytes_s, (1 + LEAST_PART) * traffic / max(1, len(nodes)))
    found = [
        (name, rate)
        for name, log in sorted(logs.items())
        for slot, rate in log.rates.items()
        if slot != COORDINATION and rate.load > least
    ]
    return sorted(found, key=lambda pair: -pair[1].load)[:MOST_HOT]


def added_per_month(bill: Bill | None, steps: Sequence[RebalanceStep]) -> float | None:
    """Return what the new logs cost if each writes as often as the busiest log does now."""
    if bill is None:
        return None
    added = sum(bool(step.slots) for step in steps) * max(bill.blocks, default=0.0)
    return min(added, max(0.0, bill.limit - bill.total)) if bill.limit else added


def imbalance(bytes_s: Mapping[str, float], request_us: Mapping[str, float] | None = None) -> str:
    """Describe a busy process and an idle one, given the bytes and requests of each, or return ""."""
    times_us = request_us or dict.fromkeys(bytes_s, 0.0)
    ranked = sorted((load_of(rate, times_us[node]), node) for node, rate in bytes_s.items())
    if not ranked:
        return ""
    (least, idle), (most, busy) = ranked[0], ranked[-1]
    if most < BUSY_BYTES_S or least >= IDLE_PART * most:
        return ""
    much, little = (f"{bytes_s[node] / 1e6:,.1f} MB/s" for node in (busy, idle))
    if round(times_us[busy] / 1e6, 2):
        much += f" and spends about {times_us[busy] / 1e6:.0%} of a core on requests"
        little += f" and {times_us[idle] / 1e6:.0%}"
    return f"{busy} receives and serves {much}, while {idle} has {little}. Rebalancing would spread the load."
