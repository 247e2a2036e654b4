"""Keeps the recent keys and the verdicts of a node's leaders within their part of its memory."""

from collections.abc import Callable
from itertools import islice

from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.write.conditions import last_write, new_table
from woodpecker.streaming.core.write.recent_keys import KEY_BYTES, RecentKeys, fit

RECOUNTED_SESSIONS = 1_000  # at a time


class KeyMemory:
    """Counts the keys in all tables of a node, which get the room that stored verdicts leave."""

    def __init__(self, limit_bytes: int) -> None:
        self.tables: dict[RecentKeys, None] = {}
        self._limit_bytes, self._verdict_bytes = limit_bytes, 0
        self._most, self._held = limit_bytes // KEY_BYTES, 0

    def held_bytes(self) -> int:
        """Return an estimate of the memory that all tables and verdicts take."""
        return KEY_BYTES * self._held + self._verdict_bytes

    def add_verdicts(self, size_bytes: int) -> None:
        """Count verdicts that were stored or, if negative, dropped."""
        self._verdict_bytes += size_bytes
        # Verdicts cannot be given up, and without any keys all conditions of busy partitions fail.
        self._most = (
            max(self._limit_bytes - self._verdict_bytes, self._limit_bytes // 4) // KEY_BYTES
        )
        self.add(0)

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
        self._verdict_bytes: dict[str, int] = {}  # by producer, longest uncounted first
        for producer in fold.sessions:
            self.count_verdicts(producer)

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

    def tell[*Args](
        self, note: Callable[[RecentKeys, *Args], None], table: RecentKeys, *args: *Args
    ) -> None:
        """Tell a table of the batch that was sequenced right after ``current``, by this method."""
        before = table.size
        note(table, *args)
        self._memory.add(table.size - before)

    def count_verdicts(self, producer: str) -> None:
        """Count the verdicts that the fold keeps for a producer's retries."""
        session = self._fold.sessions.get(producer)
        size_bytes = sum([len(result.conflicts) for result in session.results]) if session else 0
        if change := size_bytes - self._verdict_bytes.pop(producer, 0):
            self._memory.add_verdicts(change)
        if size_bytes:
            self._verdict_bytes[producer] = size_bytes

    def recount_verdicts(self) -> None:
        """Notice some of the verdicts that later batches or evictions have dropped. Call it often."""
        for producer in list(islice(self._verdict_bytes, RECOUNTED_SESSIONS)):
            self.count_verdicts(producer)

    def drop(self, vcid: int) -> None:
        """Free the table of a partition, if it has one."""
        if (table := self.by_vcid.pop(vcid, None)) is not None:
            del self._memory.tables[table]
            self._memory.add(-table.size)

    def close(self) -> None:
        """Free all tables, and stop counting the verdicts."""
        self._memory.add_verdicts(-sum(self._verdict_bytes.values()))
        self._verdict_bytes.clear()
        for vcid in list(self.by_vcid):
            self.drop(vcid)
