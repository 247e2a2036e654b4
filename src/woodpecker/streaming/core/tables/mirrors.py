"""The mirrored partitions and groups of a log. ``core/mirror/rules.py`` has their rules."""

from msgspec import Struct

from woodpecker.streaming.core.batch_meta import (
    Commit,
    Forget,
    Gap,
    MirrorComplete,
    MirroredCommit,
    MirroredRecords,
    Rebalance,
)
from woodpecker.streaming.core.groups.records import with_copies
from woodpecker.streaming.core.tables.base import CoordinatorTable, VcidTable
from woodpecker.streaming.core.tables.groups import GroupTable


class LastCopy(Struct, frozen=True, array_like=True, gc=False):
    """The tick of a copier's last append, and the source's leader epoch at that offset."""

    tick: int = 0
    leader_epoch: int = -1
    health_code: int = 0  # from the last ``MirrorComplete``


class MirrorTable(VcidTable[LastCopy]):
    """Has a row by vcid for each partition that only a copier may write to."""

    def apply(self, vcid: int, record: MirroredRecords | Gap | MirrorComplete, tick: int) -> None:
        """Take note of a copier's record."""
        last = self[vcid]
        if isinstance(record, MirrorComplete):
            self[vcid] = LastCopy(last.tick, last.leader_epoch, record.complete_ms)
        else:
            self[vcid] = LastCopy(tick, record.leader_epoch, last.health_code)


class PromotionTable(VcidTable[int]):
    """Holds by vcid the offset at which a mirrored partition became writable."""


class PromotedCopyTable(VcidTable[LastCopy]):
    """Holds by vcid the row that a promotion has taken from the ``MirrorTable`` [C286]."""


class MirroredGroupTable(CoordinatorTable[int]):
    """Holds by name the tick of a copier's last commit for a consumer group."""

    def follow(self, record: Commit | Rebalance | Forget, groups: GroupTable, tick: int) -> None:
        """Take note of a record that ``groups`` has just applied."""
        if isinstance(record, MirroredCommit):
            self[record.group] = tick
        elif record.group not in groups:
            self.pop(record.group, None)

    def hand_over(self, name: str, groups: GroupTable) -> None:
        """Mark each offset as a copy before a group's first record of its own [C270]."""
        if self.is_copy(name, groups):
            groups[name] = with_copies(groups[name], groups[name].offsets)
            del self[name]

    def is_copy(self, name: str, groups: GroupTable) -> bool:
        """Whether only copiers have written the group. Members and commits all change its tick."""
        return name in groups and self.get(name) == groups[name].tick
