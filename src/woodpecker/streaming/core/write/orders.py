"""Admission for the leader's own records: producers' epochs, and the coordinator's control records.

As in ``admission.py``, each decision rests on the fold with all sequenced batches applied, and does
not change the fold. A response that depends on unacknowledged batches waits for them.

[C9] A named producer's epoch is the seq of the batch that granted it, and is durable before the
producer learns it. So an epoch is never reused, even after the name was forgotten. With a counter,
an old process with epoch 1 could write into a new epoch 1.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.records import Policy, SetPolicy
from woodpecker.streaming.core.batch_meta import (
    AbortTxn,
    Body,
    Broadcast,
    Create,
    Delete,
    Grant,
    Grow,
    Keep,
    Trim,
)
from woodpecker.streaming.core.channels.growth import last_count
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.tables.broadcasts import RecordPosition
from woodpecker.streaming.core.tables.producers import TxnOutcome, order_of
from woodpecker.streaming.core.tables.transactions import REPLACED
from woodpecker.streaming.core.write.admission import (
    Refuse,
    absent,
    ceded,
    finished,
    gone,
    open_txn,
    replaced_text,
    trim_refusal,
    write_refusal,
)
from woodpecker.streaming.core.write.producer_names import name_of, namesake_of
from woodpecker.streaming.settings import StreamSettings

OPEN, FORGOTTEN = "open", "forgotten"
NEVER_BEGUN = "never begun"


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachedAs:
    """A producer's session. Answer when everything below ``rests_on`` is acknowledged."""

    producer: str
    epoch: int
    next_sequence: int
    rests_on: int


def attach(fold: Fold, producer: str, epoch: int) -> AttachedAs | Refuse:
    """Resume a producer's session, which writes nothing.

    An anonymous producer, whose epoch is 0, has no session until its first batch.
    """
    session = fold.sessions.get(producer)
    if session is None:
        if epoch == 0:
            return AttachedAs(producer=producer, epoch=0, next_sequence=0, rests_on=fold.next_seq)
        return _refuse(
            fold,
            ErrorCode.EXPIRED,
            f"producer {name_of(producer)!r} was forgotten; open a new producer",
        )
    if epoch < session.epoch:
        return _refuse(
            fold,
            ErrorCode.STALE_PRODUCER,
            replaced_text(producer, epoch, session.epoch),
        )
    if epoch > session.epoch:
        return _refuse(
            fold,
            ErrorCode.MOVED,
            f"producer {name_of(producer)!r}: epoch {epoch} was granted by a newer owner",
        )
    return granted(fold, producer)


def grant(fold: Fold, producer: str, *, tick: int) -> Grant | Refuse:
    """Return the record that gives a named producer its next epoch.

    Append and apply it, and then respond with ``granted``.
    """
    if producer in fold.sessions or fold.sessions.has_room(tick, fold.limits):
        return Grant(producer=producer)
    refusal = Refusal(
        kind=ErrorCode.LATER,
        message=f"producer {name_of(producer)!r}: {len(fold.sessions)} producers write here; try again later",
        after_ms=1_000,
    )
    return Refuse(refusal=refusal, rests_on=fold.next_seq)


def aborts_before_grant(fold: Fold, producer: str) -> list[AbortTxn]:
    """Return the records that end the transactions of the namesakes which a new epoch fences."""
    return [
        AbortTxn(txn=number, reason=REPLACED)
        for number, txn in fold.open.items()
        if namesake_of(txn.producer, txn.vcid) == producer
    ]


def granted(fold: Fold, producer: str) -> AttachedAs:
    """Return a producer's current session. Its Grant must have been applied."""
    session = fold.sessions[producer]
    return AttachedAs(
        producer=producer,
        epoch=session.epoch,
        next_sequence=session.last_sequence + 1,
        rests_on=fold.next_seq,
    )


def _refuse(fold: Fold, kind: ErrorCode, message: str) -> Refuse:
    return Refuse(refusal=Refusal(kind=kind, message=message), rests_on=fold.next_seq)


# ----------------------------------------------------------------------------- control records


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """Append this control batch."""

    body: Body
    vcid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """The record is in the log. Respond once everything below ``rests_on`` is acknowledged."""

    position: RecordPosition
    rests_on: int


def judge_create(
    fold: Fold, vcid: int, create: Create, *, settings: StreamSettings
) -> Write | Written | Refuse:
    """Judge an order to create a channel: GONE if it was deleted, LATER if the log is full."""
    if moved := ceded(fold, vcid):
        return Refuse(refusal=moved)
    if fold.vchannels.is_retired(vcid):
        return Refuse(refusal=gone(vcid), rests_on=fold.next_seq)
    known = fold.vchannels.get(vcid)
    if known is not None:
        return _written(fold, RecordPosition(seq=known.seq, tick=known.tick, low=known.seq))
    if len(fold.vchannels) >= settings.vchannels_per_pchannel:
        return _refuse(
            fold, ErrorCode.LATER, f"{len(fold.vchannels)} channels are in this log: it is full"
        )
    return Write(body=create, vcid=vcid)


def judge_delete(fold: Fold, vcid: int) -> Write | Written | Refuse:
    """Judge an order to delete a channel.

    An unknown channel is deleted too, because the order to create it may still be on its way.
    """
    if moved := ceded(fold, vcid):
        return Refuse(refusal=moved)
    if vcid in fold.deleted:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=Delete(), vcid=vcid)


def judge_trim(fold: Fold, vcid: int, before: int) -> Write | Written | Refuse:
    """Judge an order to hide the messages below the seq ``before``: INVALID beyond the tail."""
    known = fold.vchannels.get(vcid)
    if known is None:
        return Refuse(refusal=absent(fold, vcid), rests_on=fold.next_seq)
    if refusal := trim_refusal(fold, vcid):
        return Refuse(refusal=refusal, rests_on=fold.next_seq)
    if before <= known.trim_before:
        return _written(fold, RecordPosition(seq=-1))
    if before > fold.next_seq:
        return _refuse(
            fold, ErrorCode.INVALID, f"trim before {before}, the log ends at {fold.next_seq}"
        )
    return Write(body=Trim(before=before), vcid=vcid)


def judge_keep(
    fold: Fold, vcid: int, keep: Keep, version: int | None = None
) -> Write | Written | Refuse:
    """Judge an order to change a channel's retention, unless its ``version`` is outdated [C65]."""
    known = fold.vchannels.get(vcid)
    if known is None:
        return Refuse(refusal=absent(fold, vcid), rests_on=fold.next_seq)
    if version is not None and fold.policies.of(vcid).version > version:
        text = f"channel {vcid} has its age from a later change; repeat this one if it is wanted"
        return _refuse(fold, ErrorCode.INVALID, text)
    if known.retention_age_s == keep.retention_age_s:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=keep, vcid=vcid)


def judge_policy(fold: Fold, vcid: int, policy: Policy) -> Write | Written | Refuse:
    """Judge an order to set a policy. A delayed order must not undo a later one [C65]."""
    if vcid not in fold.vchannels:
        return Refuse(refusal=absent(fold, vcid), rests_on=fold.next_seq)
    known = fold.policies.of(vcid)
    if known.version > policy.version:
        text = f"channel {vcid} has its policy from a later change; repeat this one if it is wanted"
        return _refuse(fold, ErrorCode.INVALID, text)
    if known == policy:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=SetPolicy(policy=policy), vcid=vcid)


def judge_grow(fold: Fold, vcid: int, count: int) -> Write | Written | Refuse:
    """Judge an order to add partitions. A delayed order must not undo a later one [C960]."""
    if vcid not in fold.vchannels:
        return Refuse(refusal=absent(fold, vcid), rests_on=fold.next_seq)
    if vcid in fold.finished:
        refusal = finished(fold.vchannels[vcid].name, "cannot get more partitions")
        return Refuse(refusal=refusal, rests_on=fold.next_seq)
    if last_count(fold.growths.of(vcid)) >= count:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=Grow(count=count), vcid=vcid)


def judge_broadcast(fold: Fold, vcid: int, broadcast: Broadcast) -> Write | Written | Refuse:
    """Judge a broadcast's message, which is written once for each id and channel [C25].

    An id below the floor is INVALID, because that broadcast has finished everywhere. A missing
    channel is GONE.
    """
    if moved := ceded(fold, vcid):
        return Refuse(refusal=moved)
    known = fold.broadcasts.get((broadcast.id, vcid))
    if known is not None:
        return _written(fold, known)
    floor = fold.broadcasts.broadcast_floor
    if broadcast.id < max(floor, broadcast.floor):
        return _refuse(
            fold,
            ErrorCode.INVALID,
            f"broadcast {broadcast.id} is below the floor {floor}: it is finished",
        )
    if refusal := write_refusal(fold, vcid):
        return Refuse(refusal=refusal, rests_on=fold.next_seq)
    return Write(body=broadcast, vcid=vcid)


def _written(fold: Fold, position: RecordPosition) -> Written:
    return Written(position=position, rests_on=fold.next_seq)


def judge_abort(fold: Fold, txn: int, reason: str) -> AbortTxn | None:
    """Return the record that aborts a transaction, or None if it is already decided [C12]."""
    return AbortTxn(txn=txn, reason=reason) if txn in fold.open else None


def describe(fold: Fold, producer: str, epoch: int, number: int) -> str | TxnOutcome:
    """Return the outcome of a producer's transaction, or OPEN, or FORGOTTEN if it is unknown.

    The result includes unacknowledged batches, so respond only after they are acknowledged and
    ownership is proved. A transaction of a replaced epoch never began if the table lacks it, and
    has dropped only earlier ones.
    """
    # Users know only the name, which has a session in each channel [C142]. At most one of those
    # has had this epoch.
    sessions = {
        id_: other for id_, other in fold.sessions.items() if producer in (id_, name_of(id_))
    }
    for id_, session in sessions.items():
        if epoch == session.epoch and open_txn(fold, id_, number) is not None:
            return OPEN
        for verdict in session.verdicts:
            if order_of(verdict) == (epoch, number):
                return verdict
    may_be_evicted = producer not in sessions and fold.sessions.forgotten_tick >= 0
    later = [other for other in sessions.values() if other.epoch >= epoch]
    if may_be_evicted or not later:
        return FORGOTTEN
    if all(epoch < other.epoch and (epoch, number) > other.dropped for other in later):
        return TxnOutcome(epoch=epoch, number=number, reason=NEVER_BEGUN)
    return FORGOTTEN
