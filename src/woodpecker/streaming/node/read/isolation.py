"""Tells a leader's readers which Kafka transactions are open, and how the others ended.

``core/isolation.py`` has the rules.
"""

from __future__ import annotations

from woodpecker.streaming.core.batch_meta import BatchMeta, Delete, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.isolation import Visibility, visibility_of
from woodpecker.streaming.core.tables.participants import OpenTxn, OpenTxnTable
from woodpecker.streaming.core.txn_records import Marker


class Isolation:
    """Keeps the open transactions of a pchannel's channels as of the last acknowledged batch.

    The fold cannot be used for this, because it closes a transaction as soon as the marker is
    sequenced [C76].

    Args:
        fold: the leader's tables. All batches in them must be acknowledged at this point.
    """

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._open = OpenTxnTable(
            {target: txns for target, txns in fold.open_txns.items() if isinstance(target, int)}
        )

    def acknowledged(self, meta: BatchMeta) -> None:
        """Take note of the next durable batch, before any reader is shown it."""
        vcid, body = meta.column.vcid, meta.column.body
        if isinstance(body, TxnRecords):
            self._open.add_write(vcid, meta, body)
        elif isinstance(body, Marker):
            self._open.close(vcid, body.producer)
        elif isinstance(body, Delete):
            self._open.pop(vcid, None)

    def oldest_open(self, vcid: int) -> OpenTxn | None:
        """Return the open transaction of a channel that began first, or None if none is open."""
        txns = self._open.get(vcid)
        return txns[0] if txns else None

    def visibility(self, meta: BatchMeta) -> Visibility:
        """Judge an acknowledged batch. The result is valid until the next await [C77]."""
        vcid, body, fold = meta.column.vcid, meta.column.body, self._fold
        if not isinstance(body, TxnRecords):
            return Visibility.COMMITTED
        txn = self._open.of(vcid, body.producer)
        return visibility_of(
            meta.seq,
            passed=fold.passed(vcid),
            is_open=txn is not None and txn.number == body.number,
            is_aborted=(vcid, body.producer, body.number) in fold.aborted_txns,
        )
