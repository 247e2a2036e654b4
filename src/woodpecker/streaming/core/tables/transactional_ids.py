"""The transactional ids that this log's leader coordinates.

``core/txn/coordinator.py`` decides which records are written.
"""

from enum import IntEnum

from msgspec import Struct
from msgspec.structs import replace

from woodpecker.streaming.core.tables.base import CoordinatorTable
from woodpecker.streaming.core.txn.records import (
    NO_NUMBER,
    NO_PRODUCER,
    IdRecord,
    Participant,
    TxnAdd,
    TxnComplete,
    TxnDecision,
    TxnEpoch,
)


class Phase(IntEnum):
    """How far the newest transaction of an id has got. The numbers are stored."""

    EMPTY = 0  # the current epoch has not opened a transaction
    OPEN = 1
    ENDING = 2  # the outcome is decided, and markers may be missing
    ENDED = 3


class TransactionalId(Struct, frozen=True, array_like=True):
    """The producer that holds a transactional id, and the id's newest transaction.

    Attributes:
        log_id, replaces: as in ``TxnEpoch``.
        seq, tick: those of the newest record of this id.
        number: the transaction's number, which is also its start in microseconds since 1970.
        opened_by: the producer id and epoch that opened it. They may have been replaced since.
        is_commit: its outcome, once that is decided.
        participants: empty unless the transaction is unfinished.
    """

    producer: int
    epoch: int
    timeout_ms: int
    log_id: str
    replaces: tuple[int, int] = NO_PRODUCER
    seq: int = -1
    tick: int = -1
    phase: Phase = Phase.EMPTY
    number: int = NO_NUMBER
    opened_by: tuple[int, int] = NO_PRODUCER
    is_commit: bool = False
    participants: tuple[Participant, ...] = ()

    @property
    def is_unfinished(self) -> bool:
        """Whether a transaction is open or awaits its markers."""
        return self.phase in (Phase.OPEN, Phase.ENDING)


class TransactionalIdTable(CoordinatorTable[TransactionalId]):
    """Holds the row of each transactional id, longest idle first."""

    def apply(self, record: IdRecord, seq: int, tick: int) -> None:
        """Change the id that the record names."""
        after = _after(self.pop(record.transactional_id, None), record, tick)
        if after is not None:
            self[record.transactional_id] = replace(after, seq=seq, tick=tick)


def _after(row: TransactionalId | None, record: IdRecord, tick: int) -> TransactionalId | None:
    if isinstance(record, TxnEpoch):
        return _with_epoch(row, record)
    if row is None:
        return None
    if isinstance(record, TxnAdd):
        if row.phase is not Phase.OPEN:
            opened_by = row.producer, row.epoch
            row = replace(row, phase=Phase.OPEN, number=tick, opened_by=opened_by, participants=())
        return replace(row, participants=row.participants + record.participants)
    if isinstance(record, TxnDecision):
        return replace(row, phase=Phase.ENDING, is_commit=record.is_commit)
    if isinstance(record, TxnComplete):
        is_current = row.opened_by == (row.producer, row.epoch)
        return replace(row, phase=Phase.ENDED if is_current else Phase.EMPTY, participants=())
    return None


def _with_epoch(row: TransactionalId | None, record: TxnEpoch) -> TransactionalId:
    new = TransactionalId(
        record.producer, record.epoch, record.timeout_ms, record.log_id, record.replaces
    )
    if row is None or not row.is_unfinished:
        return new
    return replace(
        new,
        phase=Phase.ENDING,
        number=row.number,
        opened_by=row.opened_by,
        is_commit=row.phase is Phase.ENDING and row.is_commit,
        participants=row.participants,
    )
