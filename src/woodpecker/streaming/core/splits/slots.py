"""Which log holds a partition after logs have been split.

[C200] A split gives a new log, the *child*, those partitions of its *parent* whose vcids lie below
a bound and in a set of slots. To find a partition's *holder*, start at the pchannel in its record
and follow the oldest matching split of each log. Splits are only appended, so a partition only
moves down a tree of logs, and an outdated route always leads to an ancestor of its holder.
"""

from bisect import bisect_left
from collections.abc import Iterable

from woodpecker.base.lazy_dataclasses import dataclass

# Placement deals vcids out to the logs in turn. With a prime, those of one log still use all slots.
SLOTS = 251


def slot_of(vcid: int) -> int:
    """Return a partition's slot. Partitions of one log that share a slot move together."""
    return vcid % SLOTS


@dataclass(frozen=True, slots=True, kw_only=True)
class Cession:
    """The partitions that a log has given to one child.

    Attributes:
        below: only lower vcids are covered, so later partitions stay where they are placed.
        slots: in ascending order.
    """

    parent: str
    child: str
    below: int
    slots: tuple[int, ...]

    def covers(self, vcid: int) -> bool:
        """Return whether a partition goes to the child. Groups have vcid 0, and never do."""
        if not 0 < vcid < self.below:
            return False
        slot = slot_of(vcid)
        at = bisect_left(self.slots, slot)
        return at < len(self.slots) and self.slots[at] == slot


def child_for(cessions: Iterable[Cession], vcid: int) -> str | None:
    """Return the child that got a partition, given one log's cessions with the oldest first."""
    for cession in cessions:
        if cession.covers(vcid):
            return cession.child
    return None


class Holders:
    """An immutable index of a service's cessions, which are given with the oldest first."""

    __slots__ = ("_by_parent", "_parents", "cessions")

    def __init__(self, cessions: Iterable[Cession] = ()) -> None:
        self.cessions = tuple(cessions)
        self._parents = {cession.child: cession.parent for cession in self.cessions}
        self._by_parent: dict[str, list[Cession]] = {}
        for cession in self.cessions:
            self._by_parent.setdefault(cession.parent, []).append(cession)

    def of(self, pchannel: str, vcid: int) -> str:
        """Return the holder of a partition, starting from any log that has ever held it."""
        while pchannel in self._by_parent and (child := child_for(self._by_parent[pchannel], vcid)):
            pchannel = child
        return pchannel

    def children(self, pchannel: str) -> tuple[str, ...]:
        """Return the logs that were split off this one, oldest first."""
        return tuple(cession.child for cession in self._by_parent.get(pchannel, ()))

    def descendants(self, pchannel: str) -> tuple[str, ...]:
        """Return a log's children, each followed by its own descendants."""
        return tuple(
            name for child in self.children(pchannel) for name in (child, *self.descendants(child))
        )

    def ancestors(self, pchannel: str) -> tuple[str, ...]:
        """Return a log's parent, followed by that log's ancestors."""
        parent = self._parents.get(pchannel)
        return () if parent is None else (parent, *self.ancestors(parent))

    def family(self, pchannel: str) -> tuple[str, ...]:
        """Return a log's oldest ancestor, or else the log itself, followed by its descendants."""
        root = (pchannel, *self.ancestors(pchannel))[-1]
        return (root, *self.descendants(root))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Holders) and self.cessions == other.cessions

    def __hash__(self) -> int:
        return hash(self.cessions)

    def __repr__(self) -> str:
        return f"Holders({self.cessions!r})"


NO_SPLITS = Holders()
