"""The bounded table in which a leader looks up when the keys of a partition were last written.

- [C1231] The table begins at a partition's first conditional write under this leader, and is never
  stored. It knows up to where it may have missed or forgotten a write, and proves nothing below that.
- [C1232] A write whose keys the table was not told counts for every key. So does a message without
  a key. A transaction counts at its commit, and one of Kafka also at each of its batches.
- [C1233] Keys are stored as hashes. Of two keys with one hash the later write stands for both, so
  a collision can only cause a conflict.

All places are *ends*: the position directly after a message, as one integer. A write lies beyond
a bookmark if its end is above that of the bookmark. The end 0 stands for no write.
"""

from collections.abc import Callable, Collection, Container, Sequence
from itertools import count

from woodpecker.streaming.core.batch_meta import BatchMeta, Data
from woodpecker.streaming.core.txn.records import Marker

LEAST_KEYS = 100_000  # a table covers so many, and holds up to twice as many
KEY_BYTES = 128  # two integers, and their place in a dictionary that has just grown
INDEX_BITS = 32
NEXT_SEQ = 1 << INDEX_BITS
SPARE_DIVISOR = 8  # tables that take too much memory shrink by at least this fraction

Digest = Callable[[bytes], int]


def end_at(seq: int, index: int) -> int:
    """Return a place between messages as an end."""
    return seq << INDEX_BITS | index


def message_before(end: int) -> tuple[int, int]:
    """Return the seq and index of the message that has this end."""
    return divmod(end - 1, NEXT_SEQ)


class RecentKeys:
    """Holds the end of the last write of each recent key of one partition.

    It has two generations of keys, and drops the older one when the newer one is full.

    Attributes:
        floor: writes that end at or below it may be missing.
        last: the end of the newest write, or 0 if the table has seen none.
    """

    __slots__ = (
        "_digest", "_everything", "_least", "_new", "_old", "_old_last", "_open", "_open_keys",
        "floor", "last",
    )  # fmt: skip

    def __init__(
        self, floor: int = 0, last: int = 0, *, least: int = LEAST_KEYS, digest: Digest = hash
    ) -> None:
        self.floor, self.last = floor, last
        self._least, self._digest = least, digest
        self._everything = 0  # the end of the last write that counts for every key
        self._new: dict[int, int] = {}
        self._old: dict[int, int] = {}
        self._old_last = 0  # no write in ``_old`` ends above it
        # The keys of open transactions, by their first seq. For Kafka's, that is inverted.
        self._open: dict[int, list[int]] = {}
        self._open_keys = 0

    @property
    def size(self) -> int:
        """How many keys it holds."""
        return len(self._new) + len(self._old) + self._open_keys

    def last_of(self, keys: Sequence[bytes]) -> int:
        """Return the end of the last known write of any of these keys. An empty key means all."""
        found, digest = self._everything, self._digest
        for key in keys:
            if not key:
                return self.last
            end = self._new.get(hashed := digest(key)) or self._old.get(hashed, 0)
            if end > found:  # noqa: PLR1730  faster than max()
                found = end
        return found

    def follow(self, last: int) -> None:
        """Learn the end of the partition's last write. Call this before anything else [C1232]."""
        if last > self.last:
            self.last = self._everything = last
            self._new, self._old = {}, {}

    def add(self, keys: Sequence[bytes], seq: int) -> None:
        """Note messages outside a transaction, the first of which has this seq."""
        first = seq << INDEX_BITS | 1
        # Most calls have one key, and every call of a batch comes here once.
        if len(keys) == 1 and keys[0] and len(self._new) + 1 < self._least:
            self._new[self._digest(keys[0])] = self.last = first
            return
        if not all(keys):
            known_from = max(at for at, key in enumerate(keys) if not key) + 1
            self.follow(first + (known_from - 1) * NEXT_SEQ)
            keys, first = keys[known_from:], first + known_from * NEXT_SEQ
        self._put([*map(self._digest, keys)], first, NEXT_SEQ)

    def note(self, meta: BatchMeta, keys: Sequence[bytes], open_txns: Container[int]) -> None:
        """Note a native batch that was just sequenced. ``keys`` is empty if none has a key."""
        data = meta.column.body
        assert isinstance(data, Data)
        if data.txn < 0:
            self.add(keys, meta.seq)
            return
        if data.begin:
            for ended in [txn for txn in self._open if txn >= 0 and txn not in open_txns]:
                self._take_open(ended)
            self._open[data.txn] = []
        if (held := self._open.get(data.txn)) is None:
            return
        # Only the first piece of a large message has its key, so the others must wait for the end.
        own = [self._digest(key) if key else 0 for key in keys or [b""] * meta.messages]
        held += own
        self._open_keys += len(own)
        if data.commit or data.abort or self._open_keys > self._least:
            self._take_open(data.txn)
        if data.commit and all(delivered := held[:1] if data.join else held):
            self._put(delivered, end_at(meta.end - 1, 1), 1)

    def note_records(self, seq: int, hashes: Sequence[int], txn: int) -> None:
        """Note a Kafka batch that was just sequenced.

        Args:
            hashes: one for each record, or none unless all keys are known.
            txn: the first seq of its transaction, or -1.
        """
        self._put(hashes, end_at(seq, 1), 1)
        if txn == seq:
            self._open[~txn] = []
        if txn >= 0 and (held := self._open.get(~txn)) is not None:
            held += hashes
            self._open_keys += len(hashes)
            if not hashes or self._open_keys > self._least:
                self._take_open(~txn)

    def note_marker(self, seq: int, marker: Marker) -> None:
        """Note the end of a Kafka transaction, which was just sequenced."""
        if marker.first_seq >= 0 and (held := self._open.get(~marker.first_seq)) is not None:
            self._take_open(~marker.first_seq)
            if marker.is_commit:
                self._put(held, end_at(seq, 1), 0)

    def shrink(self) -> None:
        """Give up some memory, but keep the newest keys as long as there are others."""
        if self._open_keys > len(self._new) + len(self._old):
            self._open, self._open_keys = {}, 0
        elif self._old:
            self._drop_old()
        elif self._new:
            middle = sorted(self._new.values())[(len(self._new) - 1) // 2]
            self._new = {hashed: end for hashed, end in self._new.items() if end > middle}
            self.floor = max(self.floor, middle)

    def _drop_old(self) -> None:
        if self._old:
            self.floor, self._old = max(self.floor, self._old_last), {}

    def _put(self, hashes: Sequence[int], first: int, step: int) -> None:
        if hashes:
            self._new.update(zip(hashes, count(first, step)))
            self.last = first + (len(hashes) - 1) * step
            if len(self._new) >= self._least:
                self._drop_old()
                self._new, self._old, self._old_last = {}, self._new, self.last

    def _take_open(self, txn: int) -> None:
        self._open_keys -= len(self._open.pop(txn))


def fit(tables: Collection[RecentKeys], most: int) -> int:
    """Shrink the largest tables until all have well below ``most`` keys. Return how many they have."""
    held, wanted = sum(table.size for table in tables), most - most // SPARE_DIVISOR
    while held > wanted:
        # No table pays while another one is more than twice as large.
        large = max(table.size for table in tables) // 2
        for table in tables:
            if held > wanted and (before := table.size) > large:
                table.shrink()
                held -= before - table.size
    return held
