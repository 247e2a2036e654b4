"""Assembles the batches of a pchannel's log into the messages that one channel delivers.

Messages are ordered by their effective position. A batch outside a transaction is delivered at its
own position. A transaction is delivered whole, at the position of its commit.

- [C16] Reading begins at ``low``, the first seq of the oldest open transaction. A message is
  suppressed only if its effective position is below the start. Filtering by its own seq would lose
  the body of a transaction, and filtering by tick would deliver it twice.
- [C17] Transactions get the same verdicts as in the fold, from records alone and never from a
  clock.
- A transaction that began before the first batch read is dropped whole. A commit whose message
  count differs from what was read is corruption.
"""

from collections.abc import Iterable, Sequence
from dataclasses import field

from msgspec import Struct

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt
from woodpecker.streaming.core.batch_meta import (
    AbortTxn,
    BatchMeta,
    Broadcast,
    Cut,
    Data,
    Delete,
    ExactCut,
    Grant,
    Records,
    Trim,
)
from woodpecker.streaming.core.values import Position


class Piece[Content](Struct, frozen=True, kw_only=True):
    """The messages of one log batch. If ``content`` is None, reread the batch at ``meta.seq``."""

    meta: BatchMeta
    content: Content | None


class Delivery[Content](Struct, frozen=True, kw_only=True):
    """Messages that are delivered together, all or nothing.

    In a plain batch, message i has the position (seq + i, 0) and the tick ``tick + i``. In a
    transaction or a Kafka record batch, it has the position (seq, i), and all messages share
    ``tick``. A joined delivery is one message at (seq, 0). Its payload is all payloads in order,
    and it has the key, type and properties of the first. The first ``skip`` messages are below the
    start and are not delivered. Message i has Kafka's offset ``offset + i``, unless ``offset`` is -1.
    """

    pieces: tuple[Piece[Content], ...]
    seq: int
    tick: int
    count: int  # messages, after joining
    low: int
    term: int
    is_txn: bool = False
    is_joined: bool = False
    skip: int = 0
    offset: int = -1

    def position(self, index: int) -> Position:
        """Return the position of the message at ``index``."""
        if self.is_txn:
            return Position(self.seq, index, self.tick, self.low, self.term)
        return Position(self.seq + index, 0, self.tick + index, self.low, self.term)

    @property
    def end(self) -> Position:
        """The position after its last message."""
        last = self.position(self.count - 1)
        return Position(last.seq, last.index + 1, last.tick, last.low, last.term)


def without_content[Content](pieces: Iterable[Piece[Content]]) -> list[Piece[Content]]:
    """Return pieces that hold no memory, and have to be read again."""
    return [Piece(meta=piece.meta, content=None) for piece in pieces]


@dataclass(slots=True, kw_only=True)
class _Open[Content]:
    """The part of an undecided transaction that has been read so far."""

    producer: str
    pieces: list[Piece[Content]] = field(default_factory=list)
    messages: int = 0
    held_bytes: int = 0


class Assembly[Content]:
    """Builds one consumer's deliveries from one channel, from the position ``start`` on.

    Feed it the batches of the pchannel in order, from ``read_from`` on. Those of other channels can
    be skipped with ``pass_over``.

    Attributes:
        next_seq: the seq of the next batch to feed.
        is_gone: whether the channel's Delete was fed, after which nothing is delivered.
        skipped_to: the seq after a cut that stands for messages which a mirror has skipped, if the
            reader began before it [C1400]. Otherwise it is 0.
        held_bytes: the size of the content held for open transactions, at most ``assembly_bytes``.
        cut: the number of transactions that committed at or after the start, but were dropped
            because they began before ``read_from``.
    """

    def __init__(self, vcid: int, *, start: Position, read_from: int, assembly_bytes: int) -> None:
        """Begin at the seq ``read_from``, which is the start's ``low`` or the log's first seq."""
        self.next_seq = read_from
        self.is_gone = False
        self.skipped_to = 0
        self.held_bytes = 0
        self.cut = 0
        self._vcid = vcid
        self._start = start
        self._read_from = read_from
        self._assembly_bytes = assembly_bytes
        self._open: dict[int, _Open[Content]] = {}

    def feed(self, meta: BatchMeta, content: Content | None) -> Delivery[Content] | None:
        """Process the next batch, and return the delivery that it completes, if any.

        If only the metadata was read, ``content`` is None and the piece is delivered without it.

        Raises: Corrupt: a batch is out of order, or a commit's count differs from the messages.
        """
        if meta.seq != self.next_seq:
            raise Corrupt(
                f"stream batch at seq {meta.seq} where {self.next_seq} must follow",
                where=f"seq {meta.seq}",
            )
        self.next_seq = meta.end
        column, body = meta.column, meta.column.body
        match body:
            # A grant applies to the whole pchannel.
            case Grant(producer=producer):
                for txn in [
                    id_
                    for id_, transaction in self._open.items()
                    if transaction.producer == producer
                ]:
                    self._drop(txn)
            case AbortTxn(txn=txn):
                self._drop(txn)
            case _ if column.vcid != self._vcid or self.is_gone:
                return None
            case Data() if body.txn >= 0:
                return self._transact(meta, body, content)
            case Data() | Broadcast():
                return self._plain(meta, content)
            case Records():
                return self._records(meta, content)
            case Delete():
                self.is_gone = True
                for txn in list(self._open):
                    self._drop(txn)
            case Trim() | Cut():
                self._trim(meta.seq, body)
        return None

    def _trim(self, seq: int, record: Trim | Cut) -> None:
        if isinstance(record, ExactCut) and self._start.seq <= seq < record.removed_end[0]:
            self.skipped_to = record.before
        self.skip_below(Position(record.before))

    def drop_content(self) -> None:
        """Free the memory of the open transactions."""
        for txn in self._open.values():
            if txn.held_bytes:
                txn.pieces, txn.held_bytes = without_content(txn.pieces), 0
        self.held_bytes = 0

    def skip_below(self, position: Position) -> None:
        """Deliver nothing below ``position`` from now on."""
        self._start = max(self._start, position)

    def pass_over(self, seq: int) -> None:
        """Skip to ``seq``. The skipped batches must be of other channels, and not be Grants."""
        # This runs for every slot that a reader passes, and max() would be much slower.
        if seq > self.next_seq:  # noqa: PLR1730
            self.next_seq = seq

    def _plain(self, meta: BatchMeta, content: Content | None) -> Delivery[Content] | None:
        skip = max(0, self._start.seq + (self._start.index > 0) - meta.seq)
        return self._delivered(plain_delivery(meta, content, skip))

    def _records(self, meta: BatchMeta, content: Content | None) -> Delivery[Content] | None:
        seq, start = meta.seq, self._start
        return self._delivered(
            Delivery(
                pieces=(Piece(meta=meta, content=content),),
                seq=seq,
                tick=meta.tick,
                count=meta.messages,
                low=meta.column.low,
                term=meta.column.term,
                is_txn=True,
                skip=meta.messages if seq < start.seq else start.index if seq == start.seq else 0,
                offset=meta.column.offset,
            )
        )

    def _transact(
        self, meta: BatchMeta, data: Data, content: Content | None
    ) -> Delivery[Content] | None:
        if data.begin:
            self._open[data.txn] = _Open(producer=data.producer)
        txn = self._open.get(data.txn)
        # The transaction is already decided, or it began before the first batch that was read.
        if txn is None:
            is_cut = data.commit and data.txn < self._read_from
            self.cut += is_cut and Position(meta.end - 1) >= self._start
            return None
        if meta.messages:
            self._hold(txn, meta, data.size_bytes, content)
        if data.commit:
            return self._commit(meta, data, txn)
        if data.abort:
            self._drop(data.txn)
        return None

    def _hold(
        self, txn: _Open[Content], meta: BatchMeta, size_bytes: int, content: Content | None
    ) -> None:
        if content is not None and self.held_bytes + size_bytes <= self._assembly_bytes:
            txn.held_bytes += size_bytes
            self.held_bytes += size_bytes
        elif not meta.column.body.commit:  # type: ignore[union-attr]
            content = None
        txn.pieces.append(Piece(meta=meta, content=content))
        txn.messages += meta.messages

    def _commit(self, meta: BatchMeta, data: Data, txn: _Open[Content]) -> Delivery[Content] | None:
        self._drop(data.txn)
        if txn.messages != data.entries:
            raise Corrupt(
                f"transaction {data.txn}: {txn.messages} messages, its commit at seq {meta.seq} "
                f"says {data.entries}",
                where=f"seq {meta.seq}",
            )
        seq, start = meta.end - 1, self._start
        count = min(1, txn.messages) if data.join else txn.messages
        return self._delivered(
            Delivery(
                pieces=tuple(txn.pieces),
                seq=seq,
                tick=meta.last_tick,
                count=count,
                low=meta.column.low,
                term=meta.column.term,
                is_txn=True,
                is_joined=data.join,
                offset=meta.column.offset,
                skip=count if seq < start.seq else start.index if seq == start.seq else 0,
            )
        )

    def _delivered(self, delivery: Delivery[Content]) -> Delivery[Content] | None:
        return delivery if delivery.skip < delivery.count else None

    def _drop(self, txn_id: int) -> None:
        txn = self._open.pop(txn_id, None)
        if txn is not None:
            self.held_bytes -= txn.held_bytes

    @property
    def next(self) -> Position:
        """The position at which to resume, with its ``low``. All below it has been handled."""
        low = next(iter(self._open), self.next_seq)
        if self.next_seq > self._start.seq:
            return Position(self.next_seq, low=low)
        start = self._start
        return Position(start.seq, start.index, start.tick, self._read_from, start.term)


def plain_delivery[Content](
    meta: BatchMeta, content: Content | None, skip: int = 0
) -> Delivery[Content]:
    """Return the delivery of a batch of native messages that belongs to no transaction."""
    return Delivery(
        pieces=(Piece(meta=meta, content=content),),
        seq=meta.seq,
        tick=meta.tick,
        count=meta.messages,
        low=meta.column.low,
        term=meta.column.term,
        skip=skip,
        offset=meta.column.offset,
    )


def read_from(start: Position, *, earliest: int) -> int:
    """Return the seq at which to begin reading for ``start``, in a log kept from ``earliest`` on.

    If ``start`` has no ``low``, first read the column of the batch at ``start.seq`` and use its
    ``low``, which holds for every position in that batch.
    """
    return max(earliest, start.low if start.low >= 0 else start.seq)


def join(payloads: Sequence[bytes]) -> bytes:
    """Return the payload of a joined message."""
    return b"".join(payloads)
