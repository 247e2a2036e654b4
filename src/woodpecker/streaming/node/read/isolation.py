"""Tells a leader's readers which Kafka transactions are open, and how the others ended.

``core/read/isolation.py`` has the rules.
"""

from collections import deque

from woodpecker.streaming.core.archive.expiry import grace_us, limits_of
from woodpecker.streaming.core.batch_meta import BatchMeta, Delete, TxnRecords
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.isolation import Visibility, visibility_of
from woodpecker.streaming.core.removal import NOT_HELD
from woodpecker.streaming.core.tables.participants import OpenTxn, OpenTxnTable
from woodpecker.streaming.core.txn.records import Marker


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
        self._began = fold.next_seq
        self._last_write: dict[int, int] = {}  # by vcid, the end of its newest transactional batch
        # By vcid, the ticks at which its recent transactions ended and began.
        self._ended: dict[int, deque[tuple[int, int]]] = {}

    def acknowledged(self, meta: BatchMeta) -> None:
        """Take note of the next durable batch, before any reader is shown it."""
        vcid, body = meta.column.vcid, meta.column.body
        if isinstance(body, TxnRecords):
            self._open.add_write(vcid, meta, body)
            self.note_write(meta)
        elif isinstance(body, Marker):
            txn, (age_s, _) = self._open.close(vcid, body.producer), limits_of(self._fold, vcid)
            # A transaction that is much shorter than the age outlasts its grace period anyway.
            if txn and age_s and meta.tick - txn.tick + grace_us(age_s) > age_s * 1_000_000:
                self._forget_ended(vcid, meta.tick)
                self._ended.setdefault(vcid, deque()).append((meta.tick, txn.tick))
        elif isinstance(body, Delete):
            for by_vcid in (self._open, self._last_write, self._ended):
                by_vcid.pop(vcid, None)

    def note_write(self, meta: BatchMeta) -> None:
        """Take note of a durable batch of a Kafka transaction or a native one."""
        self._last_write[meta.column.vcid] = meta.end

    def plain_from(self, vcid: int) -> int:
        """Return a seq from which no acknowledged batch of a channel belongs to a transaction."""
        return self._last_write.get(vcid, self._began)

    def held_tick(self, vcid: int, now_us: int) -> int:
        """Return the tick from which transactions keep a channel's messages from expiring [C123]."""
        self._forget_ended(vcid, now_us)
        ticks = [began for _, began in self._ended.get(vcid, ())]
        return min([NOT_HELD, *ticks, *(txn.tick for txn in self._open.get(vcid, ()))])

    def _forget_ended(self, vcid: int, now_us: int) -> None:
        ended, (age_s, _) = self._ended.get(vcid), limits_of(self._fold, vcid)
        while ended and ended[0][0] + grace_us(age_s or 0) < now_us:
            ended.popleft()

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
