"""The open transactions of native producers."""

from collections.abc import Mapping
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import BatchMeta, Data
from woodpecker.streaming.core.tables.base import Table
from woodpecker.streaming.core.tables.producers import ProducerTable, TxnOutcome
from woodpecker.streaming.core.values import Position

# These reasons for an abort reach the user in ``errors.Aborted``.
BY_PRODUCER, REPLACED, DELETED = "aborted", "fenced", "deleted"


@dataclass(frozen=True, slots=True, kw_only=True)
class Txn:
    """An open transaction. ``tick`` is that of its first entry; ``entries`` counts its messages."""

    vcid: int
    producer: str
    epoch: int
    number: int
    keep_alive_ms: int
    tick: int
    entries: int = 0
    size_bytes: int = 0


class TransactionTable(Table[int, Txn]):
    """Holds the open transactions by id, oldest first. The id is the seq of the first entry.

    When a transaction is decided, it leaves this table and its producer's session gets the verdict.
    The first commit or abort in the log decides it [C12]. Later records of the transaction are only
    counted in ``ignored``, which should stay 0.
    """

    def __init__(self, rows: Mapping[int, Txn] | None = None, ignored: int = 0) -> None:
        super().__init__(rows or ())
        self.ignored = ignored

    def vcid_of(self, key: int) -> int:
        """Return the transaction's channel."""
        return self[key].vcid

    def add_batch(self, meta: BatchMeta, data: Data, sessions: ProducerTable) -> int | None:
        """Add a batch to its transaction. If it commits, return the number of all its messages."""
        if data.begin:
            self[data.txn] = Txn(
                vcid=meta.column.vcid,
                producer=data.producer,
                epoch=data.epoch,
                number=data.number,
                keep_alive_ms=data.keep_alive_ms,
                tick=meta.tick,
            )
            sessions.add_transaction(data)
        txn = self.get(data.txn)
        if txn is None:
            self.ignored += 1
            return None
        entries = txn.entries + meta.messages
        self[data.txn] = replace(txn, entries=entries, size_bytes=txn.size_bytes + data.size_bytes)
        if data.commit:
            position = Position(meta.end - 1, 0, meta.last_tick, meta.column.low, meta.column.term)
            self.decide(data.txn, sessions, position=position)
            return entries
        if data.abort:
            self.decide(data.txn, sessions, reason=BY_PRODUCER)
        return None

    def decide(
        self,
        txn_id: int,
        sessions: ProducerTable,
        position: Position | None = None,
        reason: str = "",
    ) -> None:
        """Commit the transaction at ``position``, or abort it for ``reason``."""
        txn = self.pop(txn_id, None)
        if txn is None:
            self.ignored += 1
            return
        count = 0 if position is None else txn.entries
        verdict = TxnOutcome(
            epoch=txn.epoch, number=txn.number, position=position, count=count, reason=reason
        )
        sessions.add_verdict(txn.producer, txn_id, verdict)

    def abort_in_channel(self, vcid: int, sessions: ProducerTable) -> None:
        """Abort the transactions of a channel that is being deleted."""
        for txn_id in [key for key, txn in self.items() if txn.vcid == vcid]:
            self.decide(txn_id, sessions, reason=DELETED)

    def abort_of_producer(self, producer: str, sessions: ProducerTable) -> None:
        """Abort the transactions of a producer that a new epoch is fencing."""
        for txn_id in [key for key, txn in self.items() if txn.producer == producer]:
            self.decide(txn_id, sessions, reason=REPLACED)
