"""The sessions of idempotent Kafka producers.

There is one for each pair of producer and partition, so a log can have a million. [C690] A session
is therefore an integer key and a string of bytes, neither of which the garbage collector tracks.
The bytes are its row in a checkpoint, so writing one only joins them.
"""

from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from itertools import filterfalse, islice
from typing import Self

from msgspec import msgpack

from woodpecker.streaming.core.batch_meta import BatchMeta, Records, TableLimits
from woodpecker.streaming.core.offsets import KafkaSession, session_after
from woodpecker.streaming.core.steps import Steps, at_once, in_chunks
from woodpecker.streaming.core.tables.base import Table, portion_of
from woodpecker.streaming.core.tables.participants import OpenTxnTable

# A key is ``vcid * _STRIDE + producer id``. The factor exceeds every producer id, and is irregular
# so that consecutive ids in consecutive channels get different hashes.
_STRIDE = 0x9E37_79B9_7F4A_7C15
_KEYS_A_STEP = 500
SWEPT_AT_ONCE = (
    4_000  # Folds differ if this changes, although only in sessions that may be evicted.
)
_SPARSE_BYTES = 200  # A dictionary with this much memory for each row is mostly empty.

SessionRow = tuple[tuple[int, int], KafkaSession]  # It begins with the vcid and the producer id.

_encode = msgpack.Encoder().encode
_decode: Callable[[bytes], SessionRow] = msgpack.Decoder(SessionRow).decode


class KafkaProducerTable(Table[int, bytes]):
    """Holds a session for each vcid and producer id, longest idle first.

    An evicted session leaves no trace, so its producer may continue at any sequence number. A
    session that is recent or has an open transaction is never evicted, however full the table is.
    ``core/write/session_room.py`` limits how many are started.

    Attributes:
        counts: the number of sessions, by vcid.
    """

    # These follow from the rows. As slots they are not stored.
    __slots__ = ("_front", "_keys", "_keys_room", "counts")

    def __init__(self) -> None:
        self.counts = Counter[int]()
        # The first rows, of which some may have been replaced or removed since. A dictionary finds
        # its first row only by stepping over all that were deleted before it.
        self._front = deque[tuple[int, bytes]]()
        # The keys by vcid, including some removed ones. It is built when it is needed, and dropped
        # after ``_keys_room`` new sessions.
        self._keys: dict[int, list[int]] | None = None
        self._keys_room = 0

    def copy(self) -> Self:
        """Return an independent table."""
        other = type(self)()
        other.update(self)
        other.counts.update(self.counts)
        return other

    def load(self, rows: Iterable[bytes]) -> None:
        """Add the next rows of a checkpoint. Raises: MsgspecError."""
        for row in rows:
            vcid, producer = _decode(row)[0]
            self[vcid * _STRIDE + producer] = row
            self.counts[vcid] += 1

    def vcid_of(self, key: int) -> int:
        """Return the channel of a session."""
        return key // _STRIDE

    def of(self, vcid: int, producer: int) -> KafkaSession | None:
        """Return a producer's session in a channel, or None."""
        row = self.get(vcid * _STRIDE + producer)
        return None if row is None else _decode(row)[1]

    def has(self, vcid: int, producer: int) -> bool:
        """Return whether a producer has a session in a channel."""
        return vcid * _STRIDE + producer in self

    def in_channels(self, vcids: Container[int]) -> Iterator[list[SessionRow]]:
        """Yield the sessions of some channels in small portions, longest idle first.

        The table may change between two portions. Sessions that begin meanwhile are left out.
        """
        keys = list(self)
        for first in range(0, len(keys), _KEYS_A_STEP):
            own = [key for key in keys[first : first + _KEYS_A_STEP] if key // _STRIDE in vcids]
            yield [_decode(self[key]) for key in own if key in self]

    def has_idle(self, before_tick: int, open_txns: OpenTxnTable) -> bool:
        """Return whether a session without an open transaction was last used before a tick."""
        return self._idlest(before_tick, open_txns) is not None

    def add_batch(
        self, meta: BatchMeta, records: Records, limits: TableLimits, open_txns: OpenTxnTable
    ) -> None:
        """Record the batch of an idempotent producer in its session."""
        vcid, producer = who = meta.column.vcid, records.producer
        key = vcid * _STRIDE + producer
        row = self.pop(key, None)
        if row is not None:
            self[key] = _encode((who, session_after(_decode(row)[1], meta, records)))
            return
        self._make_room(meta.tick, limits, open_txns)
        self[key] = _encode((who, session_after(None, meta, records)))
        self.counts[vcid] += 1
        if self._keys is not None:
            self._keys[vcid].append(key)
            self._keys_room -= 1
            if self._keys_room < 0:
                self._keys = None

    def remove(self, key: int) -> bytes:
        """Remove a session and return its row."""
        self._count_removed({key // _STRIDE: 1})
        return self.pop(key)

    def drop_channel(self, vcid: int) -> None:
        """Remove the sessions of a deleted channel."""
        for key in self._keys_of(vcid):
            del self[key]
        self.counts.pop(vcid, None)

    def retain(self, keeps: Callable[[int], bool]) -> None:
        """Remove the sessions that belong to the other side of a split."""
        at_once(self.retaining(keeps))

    def retaining(self, keeps: Callable[[int], bool]) -> Steps[None]:
        """Do the work of ``retain`` in steps."""

        def sift(keys: list[int]) -> None:
            self._remove_all([key for key in keys if key // _STRIDE in leaving])

        if leaving := {vcid for vcid in self.counts if not keeps(vcid)}:
            yield from in_chunks(list(self), sift)

    def _keys_of(self, vcid: int) -> set[int]:
        """Return the keys of a channel. One pass over the table serves all partitions of a topic."""
        if vcid not in self.counts:
            return set()
        if self._keys is None:
            self._keys = by_vcid = defaultdict[int, list[int]](list)
            self._keys_room = len(self) // 4
            for key in self:
                by_vcid[key // _STRIDE].append(key)
        return set(filter(self.__contains__, self._keys[vcid]))

    def _remove_all(self, keys: list[int]) -> None:
        self._count_removed(Counter(map(_STRIDE.__rfloordiv__, keys)))
        for key in keys:
            del self[key]

    def _count_removed(self, removed: Mapping[int, int]) -> None:
        for vcid, count in removed.items():
            self.counts[vcid] -= count
            if not self.counts[vcid]:
                del self.counts[vcid]

    # --- eviction ---

    def kept_us(self, limits: TableLimits) -> int:
        """Return for how long an idle session is safe from eviction now."""
        if len(self) >= limits.sessions:
            return min(limits.session_forget_us, limits.session_young_us)
        return limits.session_forget_us

    def sweep(self, tick: int, limits: TableLimits, open_txns: OpenTxnTable) -> None:
        """Evict some of the sessions that a new one would evict, and release their memory."""
        for _ in range(SWEPT_AT_ONCE):
            if (key := self._idlest(tick - self.kept_us(limits), open_txns)) is None:
                break
            self.remove(key)
        # A dictionary shrinks only when something is added.
        if self.__sizeof__() > _SPARSE_BYTES * len(self):
            kept, self._keys = dict(self), None
            self.clear()
            self.update(kept)

    def _make_room(self, tick: int, limits: TableLimits, open_txns: OpenTxnTable) -> None:
        """Evict the expired sessions, and the longest idle ones while the table is full."""
        evicted, many = 0, portion_of(self)
        while True:
            kept_us = self.kept_us(limits)
            if (key := self._idlest(tick - kept_us, open_txns)) is None:
                return
            self.remove(key)
            evicted += 1
            if evicted == many and len(self) > limits.sessions:
                self._evict_many(tick - kept_us, len(self) - limits.sessions, open_txns)

    def _evict_many(self, before_tick: int, most: int, open_txns: OpenTxnTable) -> None:
        """Evict faster than one by one. After a time without new sessions, nearly all are due."""
        keys = list(self)
        due = bisect_left(keys, before_tick, hi=most, key=self._last_tick)
        end_tick = self._last_tick(keys[due]) if due < len(keys) else before_tick
        in_transaction = {
            target * _STRIDE + txn.producer
            for target, txns in open_txns.items()
            if isinstance(target, int)
            for txn in txns
        }
        spared = {key for key in in_transaction if key in self and self._last_tick(key) < end_tick}
        self._front.clear()
        if 2 * due < len(keys):
            self._remove_all(list(filterfalse(spared.__contains__, keys[:due])))
            return
        kept = {key: self[key] for key in sorted(spared, key=self._last_tick)}
        kept.update(islice(self.items(), due, None))
        self.clear()
        self.update(kept)
        self.counts = Counter(map(_STRIDE.__rfloordiv__, kept))
        self._keys = None

    def _last_tick(self, key: int) -> int:
        return _decode(self[key])[1].last_tick

    def _idlest(self, before_tick: int, open_txns: OpenTxnTable) -> int | None:
        """Return the first session without an open transaction, if it is idle since before a tick."""
        front, at = self._front, 0
        while at < len(self):
            if at == len(front):
                front.extend(islice(self.items(), at, at + portion_of(self)))
            key, row = front[at]
            if self.get(key) is not row:
                del front[at]
                continue
            who, session = _decode(row)
            if session.last_tick >= before_tick:
                break
            if open_txns.of(*who) is None:
                return key
            at += 1
        return None
