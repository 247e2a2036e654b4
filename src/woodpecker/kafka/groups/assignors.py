"""Divides partitions among the members of a group that uses the consumer protocol. Pure."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence

from woodpecker.kafka.groups.locality import LeaderZones, Locality
from woodpecker.streaming.core.groups.members import GroupMember, MatchedTopic, Partition

UNIFORM, RANGE = "uniform", "range"

Target = Mapping[str, tuple[Partition, ...]]  # by member id, each in order
_Shares = dict[str, list[Partition]]
# Partitions by the ids of the members that subscribe to them. Most groups have only one such pool.
_Pools = dict[tuple[str, ...], list[list[Partition]]]


def assignor_of(members: Collection[GroupMember]) -> str:
    """Return the assignor that most members ask for."""
    votes = Counter(member.assignor for member in members if member.assignor)
    return max(votes, key=lambda name: (votes[name], name), default=UNIFORM)


def assign(members: Collection[GroupMember], zones: LeaderZones | None = None) -> Target:
    """Return the partitions that each member should end up with.

    Even shares matter most, then that members read in their own zones, and then that little moves.
    """
    # Static members are ordered by instance, so that they keep their ranges over a restart.
    ordered = sorted(members, key=lambda member: (member.instance, member.id))
    locality = Locality({member.id: member.rack for member in members}, zones or {})
    shares = ASSIGNORS[assignor_of(members)](ordered, _pools(ordered), locality)
    return {member.id: tuple(sorted(shares.get(member.id, ()))) for member in members}


def _pools(members: Sequence[GroupMember]) -> _Pools:
    """Return the partitions of each topic, grouped by the topics' subscribers."""
    alike: dict[tuple[MatchedTopic, ...], list[int]] = defaultdict(list)
    for position, member in enumerate(members):
        alike[member.topics].append(position)
    counts: Counter[int] = Counter()
    subscriptions: dict[int, list[int]] = defaultdict(list)
    for number, topics in enumerate(alike):
        for _, vcid, count in topics:
            # Topics only grow, and some members may not have noticed yet.
            counts[vcid] = max(counts[vcid], count)
            subscriptions[vcid].append(number)
    grouped: dict[tuple[int, ...], list[list[Partition]]] = defaultdict(list)
    for vcid in sorted(counts):
        grouped[tuple(subscriptions[vcid])].append([(vcid, at) for at in range(counts[vcid])])
    positions = list(alike.values())
    return {
        tuple(
            members[at].id for at in sorted(at for index in numbers for at in positions[index])
        ): pool
        for numbers, pool in grouped.items()
    }


def _by_range(_: Sequence[GroupMember], pools: _Pools, locality: Locality) -> _Shares:
    """Cut each topic into ranges, so that a member gets the same indexes of equally large topics."""
    shares: _Shares = defaultdict(list)
    for subscribers, topics in pools.items():
        by_count: dict[int, list[list[Partition]]] = defaultdict(list)
        for partitions in topics:
            by_count[len(partitions)].append(partitions)
        for count, alike in by_count.items():
            size, extra = divmod(count, len(subscribers))
            ranges: _Shares = {}
            for at, member in enumerate(subscribers):
                begin = at * size + min(at, extra)
                ranges[member] = alike[0][begin : begin + size + (at < extra)]
            locality.improve_ranges(ranges, alike)
            for member, partitions in ranges.items():
                shares[member] += [topic[index] for _, index in partitions for topic in alike]
    return shares


def _uniformly(members: Sequence[GroupMember], pools: _Pools, locality: Locality) -> _Shares:
    """Start from what members own, and move partitions only for balance or for locality."""
    owners = {partition: member.id for member in members for partition in member.assigned}
    loads = dict.fromkeys((member.id for member in members), 0)
    held: list[tuple[_Shares, list[Partition]]] = []
    # Pools with few subscribers have the least choice, so they are handed out first.
    for subscribers in sorted(pools, key=len):
        kept: _Shares = {member: [] for member in subscribers}
        free: list[Partition] = []
        for partition in (key for topic in pools[subscribers] for key in topic):
            kept.get(owners.get(partition, ""), free).append(partition)
        for member, partitions in kept.items():
            # Members give up their last partitions first. Those should be remote, and of many topics.
            partitions.sort(key=lambda place: (not locality.is_local(place, member), place[1]))
            loads[member] += len(partitions)
        held.append((kept, free))
    for kept, free in held:
        lightest = sorted((loads[member], member) for member in kept)
        for partition in free:
            _give(partition, lightest, kept, loads)
    while sum(_even_out(kept, loads) or locality.improve(kept, loads) for kept, _ in held):
        pass
    shares: _Shares = defaultdict(list)
    for kept, _ in held:
        for member, partitions in kept.items():
            shares[member] += partitions
    return shares


def _give(
    partition: Partition, lightest: list[tuple[int, str]], kept: _Shares, loads: dict[str, int]
) -> None:
    """Give a partition to the member at the top of the heap ``lightest``."""
    _, member = lightest[0]
    kept[member].append(partition)
    loads[member] += 1
    heapq.heapreplace(lightest, (loads[member], member))


def _even_out(kept: _Shares, loads: dict[str, int]) -> int:
    """Move partitions within a pool to members that have at least two fewer. Return how many."""
    lightest = sorted((loads[member], member) for member in kept)
    heaviest = sorted((-loads[member], member) for member in kept if kept[member])
    moved = 0
    while heaviest and -heaviest[0][0] - lightest[0][0] >= 2:
        _, member = heapq.heappop(heaviest)
        loads[member] -= 1
        _give(kept[member].pop(), lightest, kept, loads)
        moved += 1
        if kept[member]:
            heapq.heappush(heaviest, (-loads[member], member))
    return moved


ASSIGNORS: Mapping[str, Callable[[Sequence[GroupMember], _Pools, Locality], _Shares]] = {
    UNIFORM: _uniformly,
    RANGE: _by_range,
}
