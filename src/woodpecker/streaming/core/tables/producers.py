"""The sessions of native producers, which make retries idempotent."""

from collections.abc import Callable, Container, Iterator, Mapping

from msgspec import Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import BatchMeta, Data, JudgedData, TableLimits
from woodpecker.streaming.core.tables.base import AgingTable
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.core.write.producer_names import channel_of

# A session keeps this many of its newest results and verdicts, to answer retries.
KEPT_RESULTS = 16
KEPT_VERDICTS = 64


class Result(Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """The answer that a batch was given.

    Attributes:
        seq, tick: of the batch's first entry. For a commit they are those of the last entry,
            which is where the transaction is delivered.
        count: the number of messages in the batch, or in the whole transaction for a commit.
        end: the seq after the batch. The answer is sent once everything below it is durable.
        conflicts: the verdicts of the calls that were not written [C1236].
    """

    sequence: int
    seq: int
    tick: int
    count: int
    low: int
    end: int
    conflicts: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class TxnOutcome:
    """The outcome of a transaction. If ``position`` is None, it was aborted for ``reason``."""

    epoch: int
    number: int
    position: Position | None = None
    count: int = 0
    reason: str = ""


class Session(Struct, frozen=True, kw_only=True, gc=False):
    """The state of one producer. Its sequence numbers continue from one epoch to the next.

    Attributes:
        last_tick: the tick of its newest batch.
        results: the answers to its newest batches, oldest first.
        last_number: the number of its newest transaction in this epoch.
        open: the ids of its open transactions.
        verdicts: the outcomes of its newest transactions, sorted by ``order_of``.
        dropped: verdicts up to this (epoch, number) may have been forgotten.
    """

    epoch: int
    last_tick: int
    last_sequence: int = -1
    results: tuple[Result, ...] = ()
    last_number: int = -1
    open: tuple[int, ...] = ()
    verdicts: tuple[TxnOutcome, ...] = ()
    dropped: tuple[int, int] = (-1, -1)


def order_of(verdict: TxnOutcome) -> tuple[int, int]:
    """Return a key that sorts a producer's transactions in the order in which they began."""
    return verdict.epoch, verdict.number


class ProducerTable(AgingTable[str, Session]):
    """Holds the sessions by producer id, longest idle first.

    ``forgotten_tick`` is the newest tick of any session that was evicted. An anonymous id that was
    granted at or below it may have had such a session, so it must not be treated as new [C8].
    """

    def __init__(self, rows: Mapping[str, Session] | None = None, forgotten_tick: int = -1) -> None:
        super().__init__(rows or ())
        self.forgotten_tick = forgotten_tick

    def tick_of(self, row: Session) -> int:
        """Return the tick of the session's last batch or grant."""
        return row.last_tick

    def mismatch(self, data: Data) -> str | None:
        """Say why the batch cannot be the next one of its session, or return None if it can."""
        session = self.get(data.producer)
        epoch = data.epoch if session is None else session.epoch
        expected = 0 if session is None else session.last_sequence + 1
        if data.epoch == epoch and data.sequence == expected:
            return None
        return (
            f"sequence {data.sequence} under epoch {data.epoch} of producer {data.producer!r}; "
            f"its session is at {expected} under {epoch}"
        )

    def touch(self, meta: BatchMeta, data: Data, limits: TableLimits) -> None:
        """Move the session of the batch to the end of the table, and create it if it is new."""
        session = self.pop(data.producer, None)
        if session is None:
            self._make_room(meta.tick, limits)
            session = Session(epoch=data.epoch, last_tick=meta.tick)
        self[data.producer] = session

    def add_result(self, meta: BatchMeta, data: Data, total: int | None) -> None:
        """Record the batch's answer. ``total`` counts the messages that it committed, if any."""
        end, last_tick = meta.end, meta.last_tick
        if total is None:
            seq, tick, count = meta.seq, meta.tick, 0 if data.hollow else meta.count
        else:
            seq, tick, count = end - 1, last_tick, total
        result = Result(
            sequence=data.sequence, seq=seq, tick=tick, count=count, low=meta.column.low, end=end
        )
        session = self[data.producer]
        results = (*session.results, result)[-KEPT_RESULTS:]
        self[data.producer] = structs.replace(
            session, last_sequence=data.sequence, last_tick=last_tick, results=results
        )

    def add_conflicts(self, data: JudgedData) -> None:
        """Add the batch's verdicts to the answer that was just recorded."""
        session = self[data.producer]
        *earlier, last = session.results
        results = (*earlier, structs.replace(last, conflicts=data.conflicts))
        self[data.producer] = structs.replace(session, results=results)

    def add_transaction(self, data: Data) -> None:
        """Record that the batch has begun a transaction."""
        session = self[data.producer]
        self[data.producer] = structs.replace(
            session, last_number=data.number, open=(*session.open, data.txn)
        )

    def add_verdict(self, producer: str, txn_id: int, verdict: TxnOutcome) -> None:
        """Record the outcome of one of the producer's open transactions."""
        session = self[producer]
        verdicts = sorted((*session.verdicts, verdict), key=order_of)
        self[producer] = structs.replace(
            session,
            open=tuple(open_id for open_id in session.open if open_id != txn_id),
            verdicts=tuple(verdicts[-KEPT_VERDICTS:]),
            dropped=max([session.dropped, *map(order_of, verdicts[:-KEPT_VERDICTS])]),
        )

    def grant(self, meta: BatchMeta, producer: str, limits: TableLimits) -> None:
        """Start the next epoch of a named producer. The epoch is the seq of the grant [C9]."""
        session = self.pop(producer, None)
        if session is None:
            self._make_room(meta.tick, limits)
            session = Session(epoch=meta.seq, last_tick=meta.tick, dropped=(meta.seq, -1))
        self[producer] = structs.replace(
            session, epoch=meta.seq, last_tick=meta.tick, last_number=-1
        )

    def retain_sessions(self, keeps: Callable[[int], bool], open_txns: Container[int]) -> None:
        """Keep the sessions of one side of a split, each with its transactions on that side.

        A session whose id names no channel may write to either side, so both keep it [C210].
        """
        for producer, session in list(self.items()):
            still_open = tuple(open_id for open_id in session.open if open_id in open_txns)
            if (vcid := channel_of(producer)) and not keeps(vcid) and not still_open:
                del self[producer]
            elif still_open != session.open:
                self[producer] = structs.replace(session, open=still_open)

    def has_room(self, tick: int, limits: TableLimits) -> bool:
        """Return whether a batch at ``tick`` may introduce a new producer."""
        return len(self) < limits.sessions or self._evictable(tick, limits) is not None

    def _make_room(self, tick: int, limits: TableLimits) -> None:
        """Evict the expired sessions, and then the longest idle one if the table is still full."""
        for producer in list(self._idle_since(tick - limits.session_forget_us)):
            self._evict(producer)
        idlest = self._evictable(tick, limits)
        if len(self) >= limits.sessions and idlest is not None:
            self._evict(idlest)

    def _evictable(self, tick: int, limits: TableLimits) -> str | None:
        return next(self._idle_since(tick - limits.session_young_us), None)

    def _idle_since(self, tick: int) -> Iterator[str]:
        """Yield the producers that have no open transaction and no batch since ``tick``."""
        return (producer for producer, session in self.older_than(tick) if not session.open)

    def _evict(self, producer: str) -> None:
        self.forgotten_tick = max(self.forgotten_tick, self.pop(producer).last_tick)
