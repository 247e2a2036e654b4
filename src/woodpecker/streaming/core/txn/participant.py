"""The decisions of a partition or a consumer group that takes part in a Kafka transaction.

- [C68] A participant checks with the coordinator before it accepts the first write of a
  transaction. A write that the coordinator does not know about would never get a marker. A
  participant without a marker of that producer cannot tell by C69 that the answer is outdated. It
  needs an answer with a proof of ownership, and relies on that for only 30 seconds.
- [C69] A write belongs to the producer's open transaction, or has a number above that of the
  producer's last marker. The marker can overtake the coordinator's answer.
- [C71] A marker for a transaction that is already closed writes nothing. A replaced coordinator can
  only repeat a true outcome, so it needs no fencing. A marker commits only its own transaction.
- [C74] A participant aborts an open transaction that its coordinator, with a proof of ownership,
  has neither open nor awaiting markers. Such transactions are left by a restore.
- [C343] If the coordinator's log holds all participants, their markers follow the decision at once.
  A log loses only its end, so no marker outlives its decision.
"""

from collections.abc import Iterable

from msgspec import Struct

from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.participants import OpenTxn
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.records import GroupMarker, Marker, Participant, Target
from woodpecker.streaming.core.write.admission import ceded

# This must be far below ``TableLimits.session_young_us``, for which a marker is remembered.
FRESH_US = 30_000_000
UNVERIFIED = "unverified"  # the ``Refusal.reason`` of a write that must be checked again


class Verified(Struct, frozen=True):
    """The coordinator's answer that a transaction is open and includes the participant.

    Attributes:
        is_proven: whether the coordinator proved its ownership for this answer.
        asked_us: when the participant asked, on its monotonic clock.
    """

    number: int
    is_proven: bool
    asked_us: int


def needs_check(fold: Fold, target: Target, who: Holder) -> bool:
    """Return whether a write could be the first of its transaction here [C68]."""
    txn = fold.open_txns.of(target, who.producer)
    return txn is None or not _is_held_by(txn, who)


def _is_held_by(txn: OpenTxn, who: Holder) -> bool:
    # Permissions are checked for the transactional id, so the producer id alone must not suffice.
    return txn.epoch == who.epoch and txn.transactional_id == who.transactional_id


def closed_number(fold: Fold, target: Target, producer: int) -> int | None:
    """Return the number of the producer's last marker, or None if none is remembered.

    With None, the coordinator must prove its ownership when it is asked, because a replaced one may
    call a transaction open that has long ended.
    """
    closed = fold.closed_txns.get((target, producer))
    return None if closed is None else closed.number


def number_of_write(
    fold: Fold, target: Target, who: Holder, answer: Verified | Refusal | None, now_us: int
) -> int | Refusal:
    """Return the number of the transaction to which a write belongs, or why it is refused [C69].

    Args:
        answer: what the coordinator said, or None if it was not asked.
        now_us: the monotonic clock.
    """
    txn = fold.open_txns.of(target, who.producer)
    if txn is not None and _is_held_by(txn, who):
        return txn.number
    if txn is not None and txn.epoch > who.epoch:
        text = f"Kafka producer {who.producer}: epoch {who.epoch} was replaced by {txn.epoch}"
        return Refusal(kind=ErrorCode.STALE_PRODUCER, message=text)
    if isinstance(answer, Refusal):
        return answer
    if answer is not None and txn is None:
        closed = closed_number(fold, target, who.producer)
        if closed is None:
            is_current = answer.is_proven and now_us - answer.asked_us < FRESH_US
        else:
            is_current = answer.number > closed
        if is_current:
            return answer.number
    return unverified(who, "an earlier transaction is being ended")


def unverified(who: Holder, why: str) -> Refusal:
    """Return the refusal that makes a client send a transactional write again."""
    text = f"the transaction of {who.transactional_id!r} cannot be verified now: {why}; try again"
    return Refusal(kind=ErrorCode.LATER, message=text, reason=UNVERIFIED)


def holds_all(fold: Fold, pchannel: str, participants: Iterable[Participant]) -> bool:
    """Return whether a log has all these participants, and has ceded none to a child [C343]."""
    return all(
        participant.pchannel == pchannel
        and (not participant.vcid or participant.vcid in fold.offsets)
        for participant in participants
    )


def spans_logs(fold: Fold, pchannel: str, transactional_id: str) -> bool:
    """Return whether a transaction that writes to this log also needs another one."""
    row = fold.transactional_ids.get(transactional_id)
    return row is None or not holds_all(fold, pchannel, row.participants)


def marker_for(
    fold: Fold, target: Target, producer: int, number: int, *, is_commit: bool
) -> Marker | GroupMarker | None:
    """Return the marker to write, or None if there is nothing left to do [C71].

    With None, respond once all earlier records are durable. A channel that the log does not know
    counts as done, but only after a proof of ownership [C7].

    Raises: Refused (MOVED): the partition, and with it the transaction, is in a child [C209].
    """
    if isinstance(target, int) and (moved := ceded(fold, target)):
        raise Refused(moved)
    txn = fold.open_txns.of(target, producer)
    closed = fold.closed_txns.get((target, producer))
    if (txn is not None and number < txn.number) or (closed and number <= closed.number):
        return None
    # After a restore an earlier transaction may be open here, and that one may have been aborted.
    is_commit = is_commit and (txn is None or txn.number == number)
    if isinstance(target, str):
        return GroupMarker(group=target, producer=producer, number=number, is_commit=is_commit)
    # A mirror has refused all writes, and a marker would take one of its source's offsets [C190].
    if target not in fold.offsets or target in fold.mirrors:
        return None
    # Nothing follows the end of a finished channel [C1801].
    if txn is None and target in fold.finished:
        return None
    return Marker(
        producer=producer,
        number=number,
        is_commit=is_commit,
        first_offset=-1 if txn is None else txn.offset,
        first_seq=-1 if txn is None else txn.seq,
    )
