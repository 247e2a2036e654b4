"""Decides whether a Kafka record batch may be written, and how to respond to a repeat.

As in ``admission.py``, the decision rests on the fold with all sequenced batches applied, and
changes nothing. An unknown producer may begin at any sequence number, because it may have been
forgotten. A number below that beginning is a gap, and is never reported as written. To keep the
order on one connection, ``held_back`` makes later batches wait for one that was refused temporarily.

[C770] A session begins at a sequence number other than 0 only with a batch that this connection
has refused before. A client may send a new batch while an earlier one is with the old leader, but
it retries its oldest batch first.

[C772] That refusal never divides a request of KafkaJS. After any error, this client takes back the
sequence numbers of all partitions in the request and gives them to its next call, which would then
look like a repeat wherever the request was written.

[C694] A producer that has to wait for its session is told so at once. That says nothing about the
log, so it needs neither a durable write nor a proof of ownership.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.offsets import KafkaSession, comes_after, follows
from woodpecker.streaming.core.refusals import TABLE_FULL, ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import TABLE_FULL_MS, Refuse, write_refusal
from woodpecker.streaming.core.write.session_room import crowding

# A record with a create time far ahead of our clock would match all later lookups by time.
AHEAD_MS = 3_600_000
BATCH_MAX_BYTES = 16 << 20
# Nothing else in a request tells KafkaJS from other clients. Those with newer versions of Produce may
# have thousands of partitions in each request, and would starve if any one could hold up the rest.
UNDIVIDED_UNTIL_VERSION = 7
TOO_LARGE, BAD_TIME = "too large", "bad time"  # reasons of INVALID


@dataclass(frozen=True, slots=True, kw_only=True)
class Again:
    """A repeated batch. Respond with ``offset`` once all sequenced batches are acknowledged."""

    offset: int


def validate_records(
    fold: Fold,
    vcid: int,
    records: Records,
    *,
    tick: int,
    barred: Refusal | None = None,
    held_back: tuple[int, int] | None = None,
    ahead_max_ms: int = AHEAD_MS,
    wall_us: int = 0,
    session_room: int = 0,
) -> Records | Again | Refuse:
    """Validate a record batch. Return ``records`` if it should be written, or else the response.

    Back-pressure never refuses a batch. A producer that is not idempotent would send it again behind
    later ones, and one with acks=0 would not send it again at all.

    Args:
        barred: why a quota on stored bytes or a guard of keys keeps the batch out, if one does.
        held_back: the epoch and sequence number of this producer's oldest batch that was refused
            temporarily on the same connection.
        ahead_max_ms: how far a record's time may be ahead of the tick or ``wall_us``, whichever is
            later. Ticks lag behind the wall clock for some seconds after it has jumped.
        session_room: how many sessions the member's memory allows in this log.
    """
    # A repeat gets its first result before any other check [C4].
    if records.producer >= 0:
        session = fold.kafka_sessions.of(vcid, records.producer)
        if session is None:
            if wait := _reason_to_wait(fold, vcid, records, tick, held_back, session_room):
                return Refuse(refusal=wait)
        elif not follows(session, records):
            return _out_of_order(fold, session, records)
    if closed := write_refusal(fold, vcid):
        refusal = closed
    elif records.size_bytes > BATCH_MAX_BYTES:
        text = f"a batch of {records.size_bytes} bytes; the limit is {BATCH_MAX_BYTES}"
        refusal = Refusal(kind=ErrorCode.INVALID, message=text, reason=TOO_LARGE)
    elif (ahead_ms := records.newest_ms - max(tick, wall_us) // 1000) > ahead_max_ms:
        text = (
            f"a record's time is {ahead_ms} ms ahead of this node's clock, and the topic's "
            f"message.timestamp.after.max.ms is {ahead_max_ms}"
        )
        refusal = Refusal(kind=ErrorCode.INVALID, message=text, reason=BAD_TIME)
    elif barred is not None:
        refusal = barred
    else:
        return records
    return Refuse(refusal=refusal, rests_on=fold.next_seq)


def _reason_to_wait(
    fold: Fold, vcid: int, records: Records, tick: int, held_back: tuple[int, int] | None, room: int
) -> Refusal | None:
    """Return why a batch may not start a session now. A channel that is gone is refused later."""
    if vcid not in fold.vchannels:
        return None
    if refusal := _behind_refused(records, held_back):
        return refusal
    if (held := crowding(fold, vcid, tick=tick, memory_room=room)) is not None:
        return _crowded(fold, vcid, held)
    return _not_retried(records, held_back)


def may_overtake(
    fold: Fold, vcid: int, records: Records, held_back: tuple[int, int] | None
) -> Refusal | None:
    """Return the refusal for a batch that would start a session ahead of an older one [C770]."""
    if records.producer < 0 or vcid not in fold.vchannels:
        return None
    if fold.kafka_sessions.has(vcid, records.producer):
        return None
    return _behind_refused(records, held_back) or _not_retried(records, held_back)


def _behind_refused(records: Records, held_back: tuple[int, int] | None) -> Refusal | None:
    if held_back and held_back[0] == records.epoch and comes_after(records.sequence, held_back[1]):
        text = (
            f"Kafka producer {records.producer}: sequence {held_back[1]} was refused temporarily "
            "and must be sent again first"
        )
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS)
    return None


def _not_retried(records: Records, held_back: tuple[int, int] | None) -> Refusal | None:
    if records.sequence and held_back != (records.epoch, records.sequence):
        text = (
            f"Kafka producer {records.producer} is not known here and begins at sequence "
            f"{records.sequence}, so it must first retry its oldest batch. Clients do that themselves"
        )
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS)
    return None


def _crowded(fold: Fold, vcid: int, held: int) -> Refusal:
    text = (
        f"new producers of topic {fold.vchannels[vcid].topic!r} have to wait: {held} producers, "
        f"counted per partition, have written to it in the last "
        f"{fold.limits.session_young_us // 60_000_000} minutes, and this log has memory for few more "
        f"than its {len(fold.kafka_sessions)}. Reuse producers, set enable.idempotence=false in "
        "short-lived ones, or give the member more memory"
    )
    return Refusal(kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS, reason=TABLE_FULL)


def _out_of_order(fold: Fold, session: KafkaSession, records: Records) -> Again | Refuse:
    who = f"Kafka producer {records.producer}"
    if records.epoch < session.epoch:
        text = f"{who}: epoch {records.epoch} was replaced by {session.epoch}"
        refusal = Refusal(kind=ErrorCode.STALE_PRODUCER, message=text)
        return Refuse(refusal=refusal, rests_on=fold.next_seq)
    if records.epoch == session.epoch:
        for written in session.results:
            if (written.sequence, written.count) == (records.sequence, records.count):
                return Again(offset=written.offset)
    expected = session.results[-1].next_sequence if records.epoch == session.epoch else 0
    text = f"{who}: sequence {records.sequence} came where {expected} must follow"
    refusal = Refusal(kind=ErrorCode.GAP, message=text, expected=expected)
    return Refuse(refusal=refusal, rests_on=fold.next_seq)
