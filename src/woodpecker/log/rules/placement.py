"""Chooses the nodes for the next segment, weighted by load and spread over zones and groups.

No node is chosen twice. The rules are pure and deterministic, as the caller passes in the random
numbers. The criteria are, most important first:

1. **Fitness.** Nodes that failed recently, are draining or are full are used only if fewer than two
   better ones exist. A drain can therefore finish, and a log continues on two nodes when the third
   is in doubt. Unresponsive, stopped and drained nodes are never used.
2. **Count.** As many replicas as the log asks for, otherwise 3, otherwise 2.
3. **Location.** ``placement_zones`` and ``placement_groups`` come first and the strategy second,
   with zones before groups. ``multi`` puts as few replicas as possible in the same zone or group,
   ``single`` uses as few zones or groups as possible, and ``random`` ignores them. Soft
   ``affinity`` accepts the best available choice. Hard affinity uses only the listed locations, and
   requires exactly one for ``single``. For ``multi`` it allows at most N - A replicas per zone (one
   if there are two replicas), so that losing a zone causes no outage or data loss.
4. **Load.** Nodes above their soft watermark are used only if the location requires them. The rest
   are drawn at random, weighted so that a node with twice the load is chosen far less often.
"""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, IntEnum
from itertools import combinations

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.quorum import ack_quorum

SOFT_HARD = ("soft", "hard")
LEAST_MEMBERS = 2
SEGMENT_COST_BYTES = 1 << 20  # an idle segment is work as well: it must be sealed one day
# How many zones or groups are combined if one is not enough, which gives at most 70 combinations.
SEARCHED_LOCATIONS = 8
SCALE_BYTES = 256 << 20  # differences far below this do not matter


class Wish(Enum):
    """What a strategy asks for in one dimension (zones, or groups)."""

    ANY = 0
    SINGLE = -1
    MULTI = 1


_WISHES = {
    "random": (Wish.ANY, Wish.ANY),
    "single-az-single-rg": (Wish.SINGLE, Wish.SINGLE),
    "single-az-multi-rg": (Wish.SINGLE, Wish.MULTI),
    "multi-az-single-rg": (Wish.MULTI, Wish.SINGLE),
    "multi-az-multi-rg": (Wish.MULTI, Wish.MULTI),
}
STRATEGIES = tuple(_WISHES)
"""``az`` is the zone of a node, ``rg`` its resource group."""


class NodeFitness(IntEnum):
    """How suitable a node is for a new segment. Lower is better."""

    FINE = 0
    AVOIDED = 1  # it failed lately
    DRAINING = 2
    FULL = 3  # above its hard watermark: it refuses blocks until it has room
    OUT = 4  # silent, stopped, drained: cannot be used


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A node as placement sees it. ``why`` describes its problem, if any, for error messages."""

    node: str
    incarnation: str = ""
    zone: str = ""
    group: str = ""
    standing: NodeFitness = NodeFitness.FINE
    pressure: int = 0  # as in Appended
    unsealed_bytes: int = 0
    unsealed_segments: int = 0
    why: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """The placement that a log's options ask for."""

    replicas: int = 3
    strategy: str = "multi-az-multi-rg"
    is_hard: bool = False
    zones: frozenset[str] = frozenset()  # empty: any
    groups: frozenset[str] = frozenset()

    def lists(self, candidate: Candidate) -> bool:
        """Whether the candidate is in one of the log's listed zones and groups."""
        return (not self.zones or candidate.zone in self.zones) and (
            not self.groups or candidate.group in self.groups
        )

    @property
    def text(self) -> str:
        """A description of the rule for messages."""
        locations = [
            f"{what} {', '.join(sorted(names))}"
            for what, names in (("zones", self.zones), ("groups", self.groups))
            if names
        ]
        hardness = "hard" if self.is_hard else "soft"
        return " of ".join([f"placement {self.strategy}, affinity {hardness}", *locations])


def rule_of(options: Options) -> Rule:
    """The rule in a log's options."""
    return Rule(
        replicas=options.replicas,
        strategy=options.placement,
        is_hard=options.affinity == "hard",
        zones=_listed(options.placement_zones),
        groups=_listed(options.placement_groups),
    )


def _listed(names: str | None) -> frozenset[str]:
    return frozenset(names.split(",")) if names else frozenset()


def contradiction(options: Options) -> str | None:
    """Return why these options can never be satisfied together, or None."""
    rule = rule_of(options)
    if not rule.is_hard:
        return None
    if rule.strategy == "random" and not rule.zones and not rule.groups:
        return (
            "affinity='hard' with placement='random' has no effect: choose another placement, or list "
            "placement_zones or placement_groups"
        )
    most = _safe_share(rule.replicas)
    needed = -(-rule.replicas // most)
    for wish, names, option in zip(
        _WISHES[rule.strategy],
        (rule.zones, rule.groups),
        ("placement_zones", "placement_groups"),
        strict=True,
    ):
        if wish is Wish.MULTI and names and len(names) < needed:
            return (
                f"replicas={rule.replicas} with placement={rule.strategy!r} and affinity='hard' needs "
                f"{needed} {option} or more, not {len(names)}: list more, or use affinity='soft'"
            )
    return None


# --- choosing ---


def choose(
    candidates: Sequence[Candidate], rule: Rule, chances: Sequence[float]
) -> tuple[Candidate, ...] | str:
    """Choose ``rule.replicas`` nodes for the next segment, or else 3, or 2.

    If that is impossible, return the reason.

    Args:
        candidates: all nodes known, each once, in any fixed order.
        chances: a number in [0, 1) for each candidate, drawn by the caller.
    """
    ranked = _ranked(candidates, chances)
    for limit in (NodeFitness.FINE, NodeFitness.AVOIDED, NodeFitness.DRAINING, NodeFitness.FULL):
        usable = [c for c in ranked if c.standing <= limit]
        for size in _sizes(rule.replicas, len(usable)):
            chosen = _placed(usable, size, rule)
            if chosen is not None:
                return chosen
    return _refusal(candidates, rule)


def has_better_ensemble(
    candidates: Sequence[Candidate], rule: Rule, members: Sequence[tuple[str, str]]
) -> bool:
    """Whether a segment on ``members`` (node, incarnation) should be rolled to other nodes.

    True if more replicas are available, if a draining one can be spared, or if one refuses blocks
    or is above its soft watermark and enough healthy nodes exist. Never true for an ensemble that
    ``choose`` has just returned, whatever the random numbers were.
    """
    known = {(c.node, c.incarnation): c for c in candidates}
    now = [known.get(member, Candidate(node="", standing=NodeFitness.OUT)) for member in members]
    if len(now) >= rule.replicas and all(
        c.standing is NodeFitness.FINE and not c.pressure for c in now
    ):
        return False  # the usual case, which must be fast because every open segment asks often
    stay = [0.0 if (c.node, c.incarnation) in members else 0.5 for c in candidates]
    best = choose(candidates, rule, stay)
    if isinstance(best, str):
        return False
    worst, best_worst = (max(c.standing for c in chosen) for chosen in (now, best))
    if any(c.standing is NodeFitness.DRAINING for c in now) and best_worst < NodeFitness.DRAINING:
        return True
    if len(best) != len(now):
        return len(best) > len(now) and best_worst <= worst
    if best_worst != worst:
        return best_worst < worst
    return worst is NodeFitness.FINE and _pressed(best) < _pressed(now)


def _pressed(members: Sequence[Candidate]) -> int:
    return sum(c.pressure > 0 for c in members)


def _sizes(replicas: int, available: int) -> list[int]:
    """Return the ensemble sizes to try, best first."""
    return [size for size in (5, 3, 2) if size <= min(replicas, available)]


def _safe_share(size: int) -> int:
    """Return how many of ``size`` replicas may fail together without an outage or data loss."""
    return max(1, size - ack_quorum(size))


def _ranked(candidates: Sequence[Candidate], chances: Sequence[float]) -> list[Candidate]:
    """Shuffle the candidates by a weighted draw without replacement that favors low load."""
    assert len({c.node for c in candidates}) == len(candidates) == len(chances)
    costs = [c.unsealed_bytes + c.unsealed_segments * SEGMENT_COST_BYTES for c in candidates]
    scale = max(sum(costs) / max(1, len(costs)), SCALE_BYTES)
    keys: list[tuple[float, int]] = []
    for index, (cost, chance) in enumerate(zip(costs, chances, strict=True)):
        keys.append((-math.log1p(-chance) * (1 + cost / scale) ** 2, index))
    return [candidates[index] for _, index in sorted(keys)]


def _placed(ranked: Sequence[Candidate], size: int, rule: Rule) -> tuple[Candidate, ...] | None:
    """Return the best placement of ``size`` replicas, or None."""
    pools = [[c for c in ranked if rule.lists(c)]]
    if not rule.is_hard and len(pools[0]) < len(ranked):
        pools.append(list(ranked))
    zone_wish, group_wish = _WISHES[rule.strategy]
    for pool in pools:
        for zone_level in _levels(zone_wish, size, is_hard=rule.is_hard):
            for group_level in _levels(group_wish, size, is_hard=rule.is_hard):
                for part in _parts(pool, size, zone_level, group_level):
                    chosen = _fill(part, size, zone_level, group_level, rule)
                    if chosen is not None:
                        return chosen
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Level:
    """One degree of satisfying a ``Wish``.

    At most ``most`` replicas share a zone or group. For ``single``, ``few`` is how many zones or
    groups may be used in total.
    """

    wish: Wish
    most: int
    few: int = 0


def _levels(wish: Wish, size: int, *, is_hard: bool) -> list[_Level]:
    """Return the levels to try, best first. Hard affinity omits those that break its guarantee."""
    if wish is Wish.MULTI:
        last = _safe_share(size) if is_hard else size
        return [_Level(wish=wish, most=most) for most in range(1, last + 1)]
    if wish is Wish.ANY:
        return [_Level(wish=wish, most=size)]
    last = 1 if is_hard else size
    return [_Level(wish=wish, most=size, few=few) for few in range(1, last + 1)]


def _parts(
    pool: Sequence[Candidate], size: int, zones: _Level, groups: _Level
) -> Iterator[Sequence[Candidate]]:
    """Parts of the pool to choose within, where a wish says ``single``."""
    for of_zones in _of_one(pool, size, zones, "zone"):
        yield from _of_one(of_zones, size, groups, "group")


def _of_one(
    pool: Sequence[Candidate], size: int, level: _Level, what: str
) -> Iterator[Sequence[Candidate]]:
    """Yield the nodes of single zones or groups by rank, or of a few together, largest first."""
    if level.wish is not Wish.SINGLE:
        yield pool
        return
    counts = Counter(getattr(c, what) for c in pool)  # in order of rank
    fullest = [name for name, _ in counts.most_common(SEARCHED_LOCATIONS)]
    names = list(counts) if level.few == 1 else fullest
    for taken in combinations(names, level.few):
        part = [c for c in pool if getattr(c, what) in taken]
        if len(part) >= size:
            yield part


def _fill(
    pool: Sequence[Candidate], size: int, zones: _Level, groups: _Level, rule: Rule
) -> tuple[Candidate, ...] | None:
    """Pick ``size`` replicas within the levels, or None. Each pick keeps the rest feasible."""
    chosen: list[Candidate] = []
    if not _completes(chosen, pool, size, zones.most, groups.most):
        return None
    while len(chosen) < size:
        in_zone = Counter(c.zone for c in chosen)
        in_group = Counter(c.group for c in chosen)
        left = [(index, c) for index, c in enumerate(pool) if c not in chosen]

        def order(
            item: tuple[int, Candidate],
            in_zone: Counter[str] = in_zone,
            in_group: Counter[str] = in_group,
        ) -> tuple[int, bool, bool, int, int, int]:
            index, c = item
            used = (zones.wish.value * in_zone[c.zone], groups.wish.value * in_group[c.group])
            return c.standing, not rule.lists(c), c.pressure > 0, *used, index

        for _, candidate in sorted(left, key=order):
            if _completes([*chosen, candidate], pool, size, zones.most, groups.most):
                chosen.append(candidate)
                break
        else:
            raise AssertionError("what can be completed has a next member")
    return tuple(chosen)


def _completes(
    chosen: Sequence[Candidate], pool: Sequence[Candidate], size: int, per_zone: int, per_group: int
) -> bool:
    """Whether ``chosen`` keeps within the limits and can be filled up to ``size``.

    This augments a flow from zones to groups, with one unit per replica, until it is large enough.
    """
    zones = Counter(c.zone for c in chosen)
    groups = Counter(c.group for c in chosen)
    if max(zones.values(), default=0) > per_zone or max(groups.values(), default=0) > per_group:
        return False
    free = Counter((c.zone, c.group) for c in pool if c not in chosen)
    used: Counter[tuple[str, str]] = Counter()
    for _ in range(size - len(chosen)):
        path = _path(free, used, zones, groups, per_zone, per_group)
        if path is None:
            return False
        zones[path[0][0]] += 1
        groups[path[-1][1]] += 1
        for step, cell in enumerate(path):
            used[cell] += -1 if step % 2 else 1
    return True


def _path(
    free: Counter[tuple[str, str]],
    used: Counter[tuple[str, str]],
    zones: Counter[str],
    groups: Counter[str],
    per_zone: int,
    per_group: int,
) -> list[tuple[str, str]] | None:
    """Find an augmenting path from a zone with spare capacity to a group with spare capacity.

    The path lists (zone, group) cells that are alternately added and removed.
    """
    waiting: list[tuple[str, list[tuple[str, str]]]] = [
        (zone, []) for zone in dict.fromkeys(zone for zone, _ in free) if zones[zone] < per_zone
    ]
    seen = {zone for zone, _ in waiting}
    for zone, path in waiting:  # grows while it is walked
        for cell in free:
            if cell[0] != zone or used[cell] >= free[cell]:
                continue
            group = cell[1]
            if groups[group] < per_group:
                return [*path, cell]
            for other in free:  # take a member of this group back, from another zone
                if other[1] == group and used[other] > 0 and other[0] not in seen:
                    seen.add(other[0])
                    waiting.append((other[0], [*path, cell, other]))
    return None


def _refusal(candidates: Sequence[Candidate], rule: Rule) -> str:
    usable = sorted(c.node for c in candidates if c.standing < NodeFitness.OUT)
    wrong = [f"{c.node} {c.why}".rstrip() for c in candidates if c.standing is NodeFitness.OUT]
    text = f"fewer than {LEAST_MEMBERS} LogStore nodes can be used"
    if len(usable) >= LEAST_MEMBERS:
        locations = ", ".join(
            f"{c.node} (zone {c.zone or '-'}, group {c.group or '-'})"
            for c in sorted(candidates, key=lambda c: c.node)
            if c.standing < NodeFitness.OUT
        )
        text = f"{rule.text}: fewer than {LEAST_MEMBERS} nodes fit, of {locations}"
    elif usable:
        text += f", only {usable[0]}"
    elif not candidates:
        text += ": none has ever registered"
    return "; ".join([text, *sorted(wrong)]) if wrong else text
