"""What the partitions and consumer groups of a log know about Kafka's transactions.

A transaction is identified by its producer id and its number. A transactional batch is committed
unless its transaction is listed as open or aborted. ``core/txn/participant.py`` decides which
records are written.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct

from woodpecker.streaming.core.batch_meta import (
    BatchMeta,
    Commit,
    Forget,
    Rebalance,
    TableLimits,
    TxnRecords,
)
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.read.isolation import may_forget_abort
from woodpecker.streaming.core.tables.base import AgingTable, CoordinatorTable, Table
from woodpecker.streaming.core.txn.records import PendingOffset, Target, TxnOffsets


class OpenTxn(Struct, frozen=True, array_like=True):
    """A transaction that has written to a participant and has no marker there yet.

    ``offset``, ``seq``, ``tick`` and ``low`` are those of its first record there. In a consumer
    group, ``offset`` is -1.
    """

    transactional_id: str
    producer: int
    epoch: int
    number: int
    offset: int
    seq: int
    tick: int
    low: int


class ClosedTxn(Struct, frozen=True, array_like=True):
    """The number and the tick of a producer's newest marker at one participant."""

    number: int
    tick: int


class AbortedTxn(Struct, frozen=True, array_like=True):
    """Where an aborted transaction begins in a channel, and where its marker is."""

    first_offset: int
    marker_offset: int
    marker_seq: int


_OpenTxns = tuple[OpenTxn, ...]


class OpenTxnTable(Table[Target, _OpenTxns]):
    """Holds the open transactions of each participant that has any, oldest first."""

    # Hundreds of producers can have a transaction open in one partition. An entry of the index is
    # valid only for the very row that it names. As a slot it is neither copied nor stored.
    __slots__ = ("_index",)

    def __init__(self, rows: Mapping[Any, _OpenTxns] | Iterable[Any] = ()) -> None:
        super().__init__(rows)
        self._index: dict[Target, tuple[_OpenTxns, dict[int, OpenTxn]]] = {}

    def vcid_of(self, key: Target) -> int:
        """Return the participant's vcid, or 0 for a group."""
        return key if isinstance(key, int) else 0

    def of(self, target: Target, producer: int) -> OpenTxn | None:
        """Return the producer's open transaction at a participant, or None."""
        return self._by_producer(target).get(producer) if target in self else None

    def add_write(self, target: Target, meta: BatchMeta, write: TxnRecords | TxnOffsets) -> None:
        """Open the write's transaction, unless it is open."""
        txns = self._by_producer(target) if target in self else {}
        if write.producer not in txns:
            txns[write.producer] = OpenTxn(
                write.transactional_id, write.producer, write.epoch, write.number,
                meta.column.offset, meta.seq, meta.tick, meta.column.low,
            )  # fmt: skip
            self._keep(target, txns)

    def close(self, target: Target, producer: int) -> OpenTxn | None:
        """Remove and return the producer's open transaction, if it has one."""
        txns = self._by_producer(target) if target in self else {}
        if (txn := txns.pop(producer, None)) is not None:
            self._keep(target, txns)
        return txn

    def _by_producer(self, target: Target) -> dict[int, OpenTxn]:
        row, known = self[target], self._index.get(target)
        if known is not None and known[0] is row:
            return known[1]
        return {txn.producer: txn for txn in row}

    def _keep(self, target: Target, txns: dict[int, OpenTxn]) -> None:
        if txns:
            row = self[target] = tuple(txns.values())
            self._index[target] = row, txns
        else:
            del self[target]
            self._index.pop(target, None)
        # The rows of deleted and ceded channels have left their entries behind.
        if len(self._index) > len(self):
            self._index.clear()


class ClosedTxnTable(AgingTable[tuple[Target, int], ClosedTxn]):
    """Holds the newest marker by (participant, producer id), oldest first [C69].

    Rows are evicted like the sessions of producers, so none goes while it is young.
    """

    def vcid_of(self, key: tuple[Target, int]) -> int:
        """Return the participant's vcid, or 0 for a group."""
        return key[0] if isinstance(key[0], int) else 0

    def tick_of(self, row: ClosedTxn) -> int:
        """Return the tick of the marker."""
        return row.tick

    def add(self, key: tuple[Target, int], closed: ClosedTxn, limits: TableLimits) -> None:
        """Record a marker."""
        if self.pop(key, None) is None:
            self._make_room(closed.tick, limits)
        self[key] = closed

    def _make_room(self, tick: int, limits: TableLimits) -> None:
        evicted: list[tuple[Target, int]] = []
        for key, oldest in self.older_than(tick):
            is_full = len(self) - len(evicted) >= limits.sessions
            kept_us = limits.session_young_us if is_full else limits.session_forget_us
            if tick - oldest.tick <= kept_us:
                break
            evicted.append(key)
        for key in evicted:
            del self[key]


_AbortedKey = tuple[int, int, int]


class AbortedTxnTable(Table[_AbortedKey, AbortedTxn]):
    """Holds the aborted transactions by (vcid, producer id, number), in the order of their markers."""

    # The index is built from the rows when it is first needed. As a slot it is neither copied nor
    # stored in a checkpoint.
    __slots__ = ("_index",)
    _index: dict[int, deque[_AbortedKey]]

    def vcid_of(self, key: _AbortedKey) -> int:
        """Return the first part of the key."""
        return key[0]

    def remove(self, key: _AbortedKey) -> AbortedTxn:
        """Remove a row out of order, after which the index must be built again."""
        if hasattr(self, "_index"):
            del self._index
        return self.pop(key)

    def add(self, vcid: int, txn: OpenTxn, marker: BatchMeta) -> None:
        """Record that ``marker`` aborted a transaction."""
        key = vcid, txn.producer, txn.number
        if key not in self:
            self._by_channel().setdefault(vcid, deque()).append(key)
        self[key] = AbortedTxn(txn.offset, marker.column.offset, marker.seq)

    def forget(self, vcid: int, before_seq: int) -> None:
        """Remove a channel's transactions whose markers lie below ``before_seq``."""
        keys = self._by_channel().get(vcid)
        while keys and may_forget_abort(self[keys[0]].marker_seq, passed=before_seq):
            del self[keys.popleft()]
        if keys is not None and not keys:
            del self._index[vcid]

    def _by_channel(self) -> dict[int, deque[_AbortedKey]]:
        if not hasattr(self, "_index"):
            self._index = {}
            for key in self:
                self._index.setdefault(key[0], deque()).append(key)
        return self._index


class PendingOffsetTable(CoordinatorTable[tuple[PendingOffset, ...]]):
    """Holds the pending offsets of each consumer group that has any, in the order of writing.

    Of two commits for one partition, the one that was written later wins [C75]. So an offset that
    takes effect removes the pending ones before it.
    """

    def add(self, record: TxnOffsets) -> None:
        """Add a transaction's offsets, in place of its earlier ones for the same partitions."""
        new = {(offset.producer, offset.vcid): offset for offset in record.offsets}
        old = [
            offset
            for offset in self.get(record.group, ())
            if (offset.producer, offset.vcid) not in new
        ]
        self._keep(record.group, [*old, *new.values()])

    def overrule(self, record: Commit | Rebalance | Forget) -> None:
        """Remove the pending offsets that a later commit or deletion replaces."""
        if isinstance(record, Rebalance):
            return
        pending = self.get(record.group, ())
        if isinstance(record, Commit):
            vcids = {vcid for vcid, _ in record.offsets}
        else:
            vcids = set(record.vcids) or {offset.vcid for offset in pending}
        self._keep(record.group, [offset for offset in pending if offset.vcid not in vcids])

    def close(self, group: str, producer: int, *, is_commit: bool) -> dict[int, Committed]:
        """Remove a producer's pending offsets, and return by vcid those that take effect."""
        taken: dict[int, Committed] = {}
        kept = []
        for offset in reversed(self.get(group, ())):
            if offset.producer != producer:
                if offset.vcid not in taken:
                    kept.append(offset)
            elif is_commit:
                taken[offset.vcid] = Committed(
                    offset=offset.offset, leader_epoch=offset.leader_epoch, metadata=offset.metadata
                )
        self._keep(group, kept[::-1])
        return taken

    def _keep(self, group: str, pending: list[PendingOffset]) -> None:
        if pending:
            self[group] = tuple(pending)
        else:
            self.pop(group, None)
