"""What the partitions keep for replicas, and the records that change it.

- [C1140] A replica's hold keeps messages and tombstones like a subscription, but only members can
  change it. It never expires, and only a forced trim passes it.
- [C1141] Whoever changes a hold lists the partition's holds first, and then reads the replica's
  record. The leader refuses the change if that hold was set or deleted after the listing. So a late
  request neither revives a hold nor undoes a later decision.
- [C1142] A hold on the whole channel is set and deleted in partition 0 first. Added partitions copy
  those of partition 0, and are held from their beginning.

The fields of every ``Struct`` below are a stored format.
"""

from collections.abc import Container

from msgspec import Struct

from woodpecker.streaming.core.tables.base import PerChannelTable, VcidTable
from woodpecker.streaming.core.values import Position

Holder = tuple[str, bool]  # a replica's name, and whether it follows the whole channel


class ChangeHold(Struct, frozen=True, kw_only=True):
    """Puts a hold at a seq and an index, or deletes it if ``at`` is None.

    The vcid is in the body and not in the column, so that the channel's readers skip the record.
    """

    channel: int
    replica: str
    is_whole: bool
    at: tuple[int, int] | None


class Hold(Struct, frozen=True, array_like=True, gc=False):
    """Keeps all from ``seq`` and ``index`` on. ``changed`` is the seq of its last record."""

    seq: int
    index: int
    changed: int

    @property
    def position(self) -> Position:
        """The position from which it keeps the messages."""
        return Position(self.seq, self.index)


class ReleaseTable(VcidTable[int]):
    """The seq of the last record that deleted a hold in each partition [C1141]."""


class HoldTable(PerChannelTable[Holder, Hold]):
    """The holds by the vcid of their partition and their replica."""

    def of(self, vcid: int) -> dict[Holder, Position]:
        """Return the positions of the holds in one partition."""
        return {key[1]: self[key].position for key in self.keys_of(vcid)}

    def apply(
        self, record: ChangeHold, seq: int, releases: ReleaseTable, channels: Container[int]
    ) -> None:
        """Apply the record at ``seq``."""
        key = record.channel, (record.replica, record.is_whole)
        if record.channel not in channels:
            return
        if record.at is not None:
            self.put(key, Hold(*record.at, seq))
            return
        releases[record.channel] = seq
        if key in self:
            self.remove(key)

    def is_overtaken(self, record: ChangeHold, seen: int, releases: ReleaseTable) -> bool:
        """Return whether a record's hold may have changed at or after the seq ``seen`` [C1141]."""
        hold = self.get((record.channel, (record.replica, record.is_whole)))
        if hold is not None:
            return hold.changed >= seen
        return record.at is not None and releases.get(record.channel, -1) >= seen
