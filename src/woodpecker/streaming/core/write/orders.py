"""What the owner writes beside producers' batches: attachments, and control records that were ordered.

As in ``admission``: judged is the fold as sequenced, nothing is changed, and what rests on something
not yet acknowledged is answered when it is.

[C9] The epoch of a named producer is the seq of the batch that granted it, and is durable before it is told. So no epoch
comes twice, also if everything of that name was forgotten. (With counted epochs an old process of epoch 1 writes into a new
epoch 1.)
"""

from __future__ import annotations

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
    """A re-attach: changes nothing. An anonymous id (epoch 0) not in the log is taken as not yet introduced."""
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
    """A named producer's next epoch: append the Grant, apply it; then ``granted`` says what to answer."""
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
    """The session as it stands, after its Grant was applied."""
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
    """It is in the log. Answer once everything below ``rests_on`` is acknowledged."""

    position: RecordPosition
    rests_on: int


def judge_create(
    fold: Fold, vcid: int, create: Create, *, settings: StreamSettings
) -> Write | Written | Refuse:
    """AppendControl vc-create: GONE if it was deleted, LATER if the pchannel is full."""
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
    """AppendControl vc-delete. A channel that never was here is deleted too: its create may still be under way."""
    if moved := ceded(fold, vcid):
        return Refuse(refusal=moved)
    if vcid in fold.deleted:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=Delete(), vcid=vcid)


def judge_trim(fold: Fold, vcid: int, before: int) -> Write | Written | Refuse:
    """AppendControl vc-trim: hides what was delivered below the seq ``before``. INVALID above the tail."""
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
    """AppendControl vc-keep: how long the channel keeps messages. ``version`` is as in C65."""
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
    """AppendControl vc-policy. An order that was delayed must not undo a later one [C65]."""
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
    """AppendControl vc-grow. An order that was delayed must not undo a later one [C960]."""
    if vcid not in fold.vchannels:
        return Refuse(refusal=absent(fold, vcid), rests_on=fold.next_seq)
    if last_count(fold.growths.of(vcid)) >= count:
        return _written(fold, RecordPosition(seq=-1))
    return Write(body=Grow(count=count), vcid=vcid)


def judge_broadcast(fold: Fold, vcid: int, broadcast: Broadcast) -> Write | Written | Refuse:
    """AppendControl broadcast: once per (id, channel), whoever repeats it [C25].

    Below the floor INVALID: such a broadcast is finished everywhere. Without the channel GONE.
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
    """The owner gives a transaction up; None: it is decided already [C12]."""
    return AbortTxn(txn=txn, reason=reason) if txn in fold.open else None


def describe(fold: Fold, producer: str, epoch: int, number: int) -> str | TxnOutcome:
    """What became of a producer's transaction: its verdict, or OPEN, or FORGOTTEN; never a guess.

    Of everything sequenced so far: answer when that is acknowledged, after a check of ownership. A number
    of a replaced epoch that is not in the table and not below what was dropped from it never began.
    """
    # Users know only the name, which has a session in each channel [C142]. At most one of those
    # has had this epoch.
    sessions = {id_: one for id_, one in fold.sessions.items() if producer in (id_, name_of(id_))}
    for id_, session in sessions.items():
        if epoch == session.epoch and open_txn(fold, id_, number) is not None:
            return OPEN
        for verdict in session.verdicts:
            if order_of(verdict) == (epoch, number):
                return verdict
    may_be_evicted = producer not in sessions and fold.sessions.forgotten_tick >= 0
    later = [one for one in sessions.values() if one.epoch >= epoch]
    if may_be_evicted or not later:
        return FORGOTTEN
    if all(epoch < one.epoch and (epoch, number) > one.dropped for one in later):
        return TxnOutcome(epoch=epoch, number=number, reason=NEVER_BEGUN)
    return FORGOTTEN
