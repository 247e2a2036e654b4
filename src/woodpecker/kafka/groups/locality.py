"""Gives group members the partitions that are led in their own zone, where balance allows. Pure.

A member's zone is its ``client.rack``. A partition is *local* if its leader is in that zone.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from itertools import zip_longest

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.groups.members import Partition


@dataclass(frozen=True, slots=True)
class TopicZones:
    """The zone of each partition's leader at the time ``seen_ms``, with "" where it is unknown."""

    zones: tuple[str, ...]
    seen_ms: float = 0.0


LeaderZones = Mapping[int, TopicZones]  # by the vcid of each topic's partition 0


def newer_zones(known: LeaderZones, seen: LeaderZones) -> LeaderZones:
    """Return the topics for which ``seen`` is more recent than ``known``.

    A partition that is between two leaders keeps its zone, so that a move within a zone causes no
    rebalance.
    """
    newer = {}
    for vcid, topic in seen.items():
        before = known.get(vcid)
        if before is None:
            newer[vcid] = topic
        elif before.seen_ms < topic.seen_ms:
            pairs = zip_longest(topic.zones, before.zones, fillvalue="")
            newer[vcid] = TopicZones(tuple(new or old for new, old in pairs), topic.seen_ms)
    return newer


class Locality:
    """Improves assignments. ``racks`` has the zone of each member by id, or ""."""

    def __init__(self, racks: Mapping[str, str], leaders: LeaderZones) -> None:
        self._racks = racks
        with_members = set(racks.values()) - {""}
        self._zones = {
            (vcid, index): zone
            for vcid, topic in leaders.items()
            for index, zone in enumerate(topic.zones)
            if zone in with_members
        }

    def is_local(self, partition: Partition, member: str) -> bool:
        """Return whether the partition is led in the member's zone."""
        return self._zones.get(partition) == self._racks[member]

    def improve_ranges(
        self, shares: dict[str, list[Partition]], topics: Sequence[Sequence[Partition]]
    ) -> None:
        """Improve the shares of the first topic, which the other, equally large topics follow."""
        if not self._zones:
            return
        zones = {}
        for together in zip(*topics, strict=True):
            if votes := Counter(filter(None, map(self._zones.get, together))):
                zones[together[0]] = votes.most_common(1)[0][0]
        loads = {member: len(partitions) for member, partitions in shares.items()}
        while _Exchange(shares, loads, self._racks, zones).run():
            pass

    def improve(self, shares: dict[str, list[Partition]], loads: dict[str, int]) -> int:
        """Make more partitions local, without making ``loads`` less even. Return how many.

        Every member in ``shares`` must subscribe to all of its partitions.
        """
        return _Exchange(shares, loads, self._racks, self._zones).run() if self._zones else 0


class _Exchange:
    """Makes one pass over the partitions that are not local. Another pass may find more to do."""

    def __init__(
        self,
        shares: dict[str, list[Partition]],
        loads: dict[str, int],
        racks: Mapping[str, str],
        zones: Mapping[Partition, str],
    ) -> None:
        self._shares, self._loads, self._racks, self._zones = shares, loads, racks, zones
        self._held: dict[str, dict[Partition, None]] = {member: {} for member in shares}
        # For each zone: what its members read from elsewhere, and its members, lightest first.
        self._remote: dict[str, dict[Partition, str]] = defaultdict(dict)
        self._members: dict[str, deque[str]] = defaultdict(deque)
        for member in sorted(shares, key=loads.__getitem__):
            self._members[racks[member]].append(member)
            for partition in shares[member]:
                self._add(partition, member)

    def run(self) -> int:
        improved = 0
        for remote in list(self._remote.values()):
            for partition in list(remote):
                if partition in remote and partition in self._zones:
                    holder = remote[partition]
                    improved += self._swap(partition, holder) or self._hand_over(partition, holder)
        self._shares.update({member: list(held) for member, held in self._held.items()})
        return improved

    def _swap(self, partition: Partition, holder: str) -> bool:
        """Trade the partition for one that a member in its zone reads from elsewhere."""
        offered = self._remote[self._zones[partition]]
        if not offered:
            return False
        other, taker = offered.popitem()
        self._move(partition, holder, taker)
        self._move(other, taker, holder)
        return True

    def _hand_over(self, partition: Partition, holder: str) -> bool:
        """Give the partition to a lighter member in its zone."""
        takers, neighbours = (
            self._members[self._zones[partition]],
            self._members[self._racks[holder]],
        )
        if not takers:
            return False
        if self._loads[holder] <= self._loads[takers[0]]:
            # The holder has none to spare, but a member in its zone may make up for the loss.
            donor = neighbours[-1]
            if self._loads[donor] <= self._loads[takers[0]] or not self._held[donor]:
                return False
            self._move(next(reversed(self._held[donor])), donor, holder)
            neighbours.rotate(1)
        self._move(partition, holder, takers[0])
        takers.rotate(-1)
        return True

    def _move(self, partition: Partition, source: str, target: str) -> None:
        del self._held[source][partition]
        self._remote[self._racks[source]].pop(partition, None)
        self._add(partition, target)
        self._loads[source] -= 1
        self._loads[target] += 1

    def _add(self, partition: Partition, member: str) -> None:
        self._held[member][partition] = None
        if self._zones.get(partition) != self._racks[member]:
            self._remote[self._racks[member]][partition] = member
