"""The decisions of a Kafka transaction coordinator, as functions of one transactional id's row.

Each function returns the records to write, or a refusal. The caller writes the records without
awaiting anything in between, and responds once the row is durable [C6]. A refusal other than
``CONCURRENT`` also needs a proof of ownership [C7].

- [C66] An id has one transaction at a time. The next one opens only after all markers of the last
  one are durable, or its batches would join the last one.
- [C67] A new producer and a timeout both abort the open transaction and raise the epoch in one
  record. Otherwise the old producer could go on and commit the second half alone. After a timeout,
  that producer may continue once it has given the transaction up, by aborting or initializing,
  unless another producer has taken the id.
- [C70] One record decides the outcome, and it is durable before any marker is sent to another
  log.
- [C72] A producer cannot go back to an older connection. An EndTxn that was delayed on an abandoned
  connection would otherwise end the next transaction halfway.
- [C73] After a restore, an id gets a new producer id before it opens a transaction. Restored
  partitions may know later epochs than the coordinator, and would take new batches for retries.
- [C209] A participant is identified by its name and vcid. Its pchannel is only where routing begins,
  and two requests may name different ones after a split.
"""

from collections.abc import Iterator, Mapping, Sequence

from msgspec import Struct

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.tables.transactional_ids import Phase, TransactionalId
from woodpecker.streaming.core.txn.records import (
    NO_PRODUCER,
    IdRecord,
    Participant,
    TxnAdd,
    TxnDecision,
    TxnEpoch,
    in_parts,
)

# Epochs have 16 bits, and the highest one is left for a timeout to fence the producer with.
LAST_EPOCH = 32_766
TIMEOUT_MAX_MS = 3_600_000
ID_MAX_BYTES = 1_024
KEPT_US = 7 * 24 * 3_600_000_000  # for an id without an unfinished transaction
IDS_MAX = 65_536  # in one log
PARTICIPANT_BYTES = 24  # at most, without its strings
GROUPS_MAX_BYTES = 1 << 20  # in one transaction, because one request may have to name them all

# The values of ``Refusal.reason``. A fenced producer gets the kind STALE_PRODUCER.
BAD_STATE = "transaction state"
UNKNOWN_PRODUCER = "producer id mapping"
CONCURRENT = "concurrent transactions"
MUST_ABORT = "transaction must be aborted"

Decision = Sequence[IdRecord] | Refusal
"""The records to write, which are none if the request is a retry, or why it is refused."""


class Holder(Struct, frozen=True):
    """A transactional id, with the producer id and epoch that a request names."""

    transactional_id: str
    producer: int = -1
    epoch: int = -1


def init_producer(
    row: TransactionalId | None, who: Holder, *, timeout_ms: int, new_producer: int, log_id: str
) -> Decision:
    """Decide InitProducerId. The response is the producer id and epoch in the row afterwards.

    Args:
        new_producer: an unused producer id, in case one is needed.
        log_id: the id of the coordinator's log.
    """
    named = (who.producer, who.epoch) if who.producer >= 0 else NO_PRODUCER
    if row is None:
        # Flink takes epoch 0 to mean that the id was never used.
        producer, epoch = new_producer, 0
    elif named not in (NO_PRODUCER, (row.producer, row.epoch), row.replaces) and not has_timed_out(
        row, who
    ):
        return _fenced(row, who)
    elif row.phase is Phase.ENDING:
        return concurrent(who)
    elif named not in (NO_PRODUCER, (row.producer, row.epoch)) and named == row.replaces:
        return ()
    elif row.epoch >= LAST_EPOCH or row.log_id != log_id:
        producer, epoch = new_producer, 1
    else:
        producer, epoch = row.producer, row.epoch + 1
    record = TxnEpoch(
        transactional_id=who.transactional_id,
        producer=producer,
        epoch=epoch,
        timeout_ms=timeout_ms,
        log_id=log_id,
        replaces=named,
    )
    return (record,)


def add_participants(
    row: TransactionalId | None, who: Holder, participants: Sequence[Participant], *, log_id: str
) -> Decision:
    """Decide AddPartitionsToTxn or AddOffsetsToTxn."""
    if row is None:
        return _unknown(who)
    # Only a send fails in this way. In a commit, Kafka Streams recovers only from being fenced.
    if has_timed_out(row, who) and all(participant.vcid for participant in participants):
        return Refusal(kind=ErrorCode.INVALID, message=_timeout_text(row, who), reason=MUST_ABORT)
    if refusal := _not_holder(row, who):
        return refusal
    if row.phase is Phase.ENDING:
        return concurrent(who)
    if row.phase is not Phase.OPEN and (row.log_id != log_id or row.epoch > LAST_EPOCH):
        return _unknown(who)
    new = _not_added(row, participants)
    if (
        sum(
            size_of(participant)
            for participant in (*row.participants, *new)
            if not participant.vcid
        )
        > GROUPS_MAX_BYTES
    ):
        text = f"the names of a transaction's groups may take at most {GROUPS_MAX_BYTES} bytes together"
        return Refusal(kind=ErrorCode.INVALID, message=text)
    return _additions(who, new)


def end_transaction(
    row: TransactionalId | None, who: Holder, *, is_commit: bool, log_id: str
) -> Decision:
    """Decide EndTxn. A repeat succeeds, and one that contradicts the outcome is refused."""
    if row is None:
        # Flink logs this error and continues, whereas the other one would restart its job forever.
        return _bad_state(who, "is not known") if is_commit else _unknown(who)
    if not is_commit and has_timed_out(row, who):
        # EndTxn cannot tell a client a new epoch, and nobody was given the raised one. From here
        # on, everything is as if the producer had aborted in time.
        return _set_epoch(who.transactional_id, row, who.epoch, replaces=row.replaces)
    if refusal := _not_holder(row, who):
        return refusal
    if row.phase is Phase.OPEN:
        return (TxnDecision(transactional_id=who.transactional_id, is_commit=is_commit),)
    return _ended_before(row, who, is_commit=is_commit, log_id=log_id)


def _ended_before(row: TransactionalId, who: Holder, *, is_commit: bool, log_id: str) -> Decision:
    """Decide an EndTxn that finds no open transaction."""
    if row.phase is Phase.EMPTY and not is_commit and row.replaces == (who.producer, who.epoch + 1):
        return ()  # the abort after a timeout is repeated
    if row.phase is Phase.EMPTY or row.opened_by != (who.producer, who.epoch):
        return _bad_state(who, "has no open transaction")
    if is_commit and row.log_id != log_id:
        # This may not be a repeat, but the commit of a later transaction, which the log has lost.
        return _bad_state(who, "has no open transaction, because the store was restored")
    if row.is_commit != is_commit:
        return _bad_state(who, f"has already {'committed' if row.is_commit else 'aborted'}")
    return ()


def verify_write(
    row: TransactionalId | None, who: Holder, participants: Sequence[Participant]
) -> Decision:
    """Decide whether participants may accept writes under the number in the row [C68].

    Clients add partitions by name. If a topic was deleted and created again, the row may have the
    old channel of that name, and the new one is then added here.
    """
    if row is None:
        return _unknown(who)
    if refusal := _not_holder(row, who):
        return refusal
    if row.phase is not Phase.OPEN:
        return _bad_state(who, "has no open transaction")
    new = _not_added(row, participants)
    if not new:
        return ()
    channels = {participant.name for participant in row.participants if participant.vcid}
    for participant in new:
        if not participant.vcid or participant.name not in channels:
            return _bad_state(who, f"has not added {participant.name!r} to its transaction")
    return _additions(who, new)


def abort_and_fence(transactional_id: str, row: TransactionalId | None) -> Sequence[IdRecord]:
    """Return the record that aborts the open transaction against its producer's will [C67]."""
    if row is None or row.phase is not Phase.OPEN:
        return ()
    return _set_epoch(transactional_id, row, row.epoch + 1, replaces=NO_PRODUCER)


def time_out(transactional_id: str, row: TransactionalId) -> Sequence[IdRecord]:
    """Return the record that aborts the open transaction and fences until it is given up [C67]."""
    epoch = row.epoch + 1
    return _set_epoch(transactional_id, row, epoch, replaces=(row.producer, epoch))


def has_timed_out(row: TransactionalId, who: Holder) -> bool:
    """Return whether only the timeout of its transaction fences this producer."""
    return row.replaces == (row.producer, row.epoch) == (who.producer, who.epoch + 1)


def _set_epoch(
    transactional_id: str, row: TransactionalId, epoch: int, *, replaces: tuple[int, int]
) -> Sequence[IdRecord]:
    record = TxnEpoch(
        transactional_id=transactional_id,
        producer=row.producer,
        epoch=epoch,
        timeout_ms=row.timeout_ms,
        log_id=row.log_id,
        replaces=replaces,
    )
    return (record,)


def is_overdue(row: TransactionalId, now_us: int) -> bool:
    """Return whether the id's transaction has been open for longer than its timeout."""
    return row.phase is Phase.OPEN and now_us - row.number > row.timeout_ms * 1000


def is_unfinished(row: TransactionalId | None, producer: int, number: int) -> bool:
    """Return whether a transaction is open or awaits its markers [C74]."""
    return (
        row is not None
        and row.is_unfinished
        and (row.opened_by[0], row.number) == (producer, number)
    )


def expired_ids(
    rows: Mapping[str, TransactionalId], now_us: int, ids_max: int = IDS_MAX
) -> Iterator[str]:
    """Yield the ids to forget, given the rows with the longest idle first."""
    surplus = len(rows) - ids_max
    for transactional_id, row in rows.items():
        if surplus <= 0 and now_us - row.tick < KEPT_US:
            return
        if not row.is_unfinished:
            surplus -= 1
            yield transactional_id


def is_abandoned(newest: tuple[int, int, int] | None, who: Holder, connection: int) -> bool:
    """Return whether a request came on a connection that its producer has left [C72].

    Args:
        newest: the producer id, epoch and connection of the id's last accepted request.
        connection: grows with each connection that the server accepts.
    """
    return newest is not None and newest[:2] == (who.producer, who.epoch) and connection < newest[2]


def concurrent(who: Holder) -> Refusal:
    """Return the refusal for a request that must wait for the markers of the last transaction."""
    text = f"the last transaction of {who.transactional_id!r} is still being ended; try again"
    return Refusal(kind=ErrorCode.LATER, message=text, reason=CONCURRENT)


def _not_added(row: TransactionalId, participants: Sequence[Participant]) -> list[Participant]:
    """Return the participants that the id's transaction lacks, each of them once [C209]."""
    new = {participant.key: participant for participant in participants}
    for participant in row.participants:
        new.pop(participant.key, None)
    return list(new.values())


def _additions(who: Holder, new: Sequence[Participant]) -> Sequence[IdRecord]:
    """Return records that add the participants and each fit into a stream column."""
    parts = in_parts(new, size_of)
    return [TxnAdd(transactional_id=who.transactional_id, participants=part) for part in parts]


def size_of(participant: Participant) -> int:
    """Return the most bytes that a participant takes in a record."""
    return PARTICIPANT_BYTES + len(f"{participant.pchannel}{participant.name}".encode())


def _not_holder(row: TransactionalId, who: Holder) -> Refusal | None:
    if who.producer != row.producer:
        return _unknown(who)
    # The epoch of a timeout belongs to nobody, although tools can see it.
    is_held = who.epoch == row.epoch and row.replaces != (row.producer, row.epoch)
    return None if is_held else _fenced(row, who)


def _timeout_text(row: TransactionalId, who: Holder) -> str:
    return (
        f"the transaction of {who.transactional_id!r} was open for longer than its "
        f"transaction.timeout.ms of {row.timeout_ms}: abort it, and begin another"
    )


def _fenced(row: TransactionalId, who: Holder) -> Refusal:
    if has_timed_out(row, who):
        return Refusal(kind=ErrorCode.STALE_PRODUCER, message=_timeout_text(row, who))
    text = (
        f"transactional id {who.transactional_id!r} is at epoch {row.epoch}, not {who.epoch}: "
        "another producer uses this id, or an operator or a restore has aborted the transaction"
    )
    return Refusal(kind=ErrorCode.STALE_PRODUCER, message=text)


def _unknown(who: Holder) -> Refusal:
    text = (
        f"transactional id {who.transactional_id!r} does not belong to producer {who.producer}: "
        "the id has expired, or the store was restored; initialize the producer again"
    )
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=UNKNOWN_PRODUCER)


def _bad_state(who: Holder, what: str) -> Refusal:
    text = f"transactional id {who.transactional_id!r} {what}"
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=BAD_STATE)
