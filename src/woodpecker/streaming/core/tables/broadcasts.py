"""The unfinished broadcasts that a log has already received."""

from collections.abc import Mapping

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import BatchMeta, Broadcast
from woodpecker.streaming.core.tables.base import Table


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordPosition:
    """Where a record was written. A ``seq`` of -1 means that the position is no longer known."""

    seq: int
    tick: int = -1
    low: int = -1


class BroadcastTable(Table[tuple[int, int], RecordPosition]):
    """Holds the position of each broadcast by (id, vcid), so that none is written twice [C25].

    Broadcasts with an id below ``broadcast_floor`` are finished and need no row.
    """

    def __init__(
        self, rows: Mapping[tuple[int, int], RecordPosition] | None = None, broadcast_floor: int = 0
    ) -> None:
        super().__init__(rows or ())
        self.broadcast_floor = broadcast_floor

    def vcid_of(self, key: tuple[int, int]) -> int:
        """Return the channel to which the broadcast was written."""
        return key[1]

    def add(self, meta: BatchMeta, broadcast: Broadcast) -> None:
        """Record a broadcast, and drop those that it reports as finished."""
        if broadcast.floor > self.broadcast_floor:
            self.broadcast_floor = broadcast.floor
            for key in [key for key in self if key[0] < broadcast.floor]:
                del self[key]
        if broadcast.id >= self.broadcast_floor:
            position = RecordPosition(seq=meta.seq, tick=meta.tick, low=meta.column.low)
            self.setdefault((broadcast.id, meta.column.vcid), position)
