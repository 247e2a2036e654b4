"""Keeps the tables of recent keys of a node's leaders within their part of its memory."""

from collections.abc import Sequence

from woodpecker.streaming.core.batch_meta import BatchMeta
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.write.conditions import last_write, new_table
from woodpecker.streaming.core.write.recent_keys import KEY_BYTES, RecentKeys, fit


class KeyMemory:
    """Counts the keys in all tables of a node."""

    def __init__(self, limit_bytes: int) -> None:
        self.tables: dict[RecentKeys, None] = {}
        self._most, self._held = limit_bytes // KEY_BYTES, 0

    def held_bytes(self) -> int:
        """Return an estimate of the memory that all tables take."""
        return KEY_BYTES * self._held

    def add(self, count: int) -> None:
        """Count keys that were added or, if negative, dropped. Shrink tables if there are too many."""
        self._held += count
        if self._held > self._most:
            self._held = fit(self.tables, self._most)


class KeyTables:
    """The tables of one leader.

    Attributes:
        by_vcid: those of the partitions that have had a conditional write. Do not change it.
    """

    def __init__(self, fold: Fold, memory: KeyMemory) -> None:
        self.by_vcid: dict[int, RecentKeys] = {}
        self._fold, self._memory = fold, memory

    @property
    def size(self) -> int:
        """How many keys they hold."""
        return sum(table.size for table in self.by_vcid.values())

    def current(self, vcid: int) -> RecentKeys:
        """Return a partition's table, which knows of all that was sequenced [C1232]."""
        if (table := self.by_vcid.get(vcid)) is None:
            table = self.by_vcid[vcid] = new_table(self._fold, vcid)
            self._memory.tables[table] = None
        before = table.size
        table.follow(last_write(self._fold, vcid))
        self._memory.add(table.size - before)
        return table

    def note(self, table: RecentKeys, meta: BatchMeta, keys: Sequence[bytes]) -> None:
        """Tell a table the keys of the batch that was sequenced right after ``current``."""
        before = table.size
        table.note(meta, keys, self._fold.open)
        self._memory.add(table.size - before)

    def drop(self, vcid: int) -> None:
        """Free the table of a partition, if it has one."""
        if (table := self.by_vcid.pop(vcid, None)) is not None:
            del self._memory.tables[table]
            self._memory.add(-table.size)

    def close(self) -> None:
        """Free all tables."""
        for vcid in list(self.by_vcid):
            self.drop(vcid)
