"""Decides whether a Kafka record batch may be written, and how to respond to a repeat.

As in ``admission.py``, the decision rests on the fold with all sequenced batches applied, and
changes nothing. An unknown producer may begin at any sequence number, because it may have been
forgotten. A number below that beginning is a gap, and is never reported as written: the producer's
first batch may have been refused temporarily and its second accepted. To keep the order on one
connection, ``held_back`` makes later batches wait for the refused one.
"""

from __future__ import annotations

from woodpecker.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.offsets import follows
from woodpecker.streaming.core.refusals import TABLE_FULL, ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import (
    PRESSED_MS,
    TABLE_FULL_MS,
    Pressure,
    Refuse,
    write_refusal,
)

# A record with a create time far ahead of our clock would match all later lookups by time.
AHEAD_MS = 3_600_000
BATCH_MAX_BYTES = 16 << 20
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
    pressure: Pressure,
    held_back: tuple[int, int] | None = None,
    ahead_max_ms: int = AHEAD_MS,
    wall_us: int = 0,
) -> Records | Again | Refuse:
    """Validate a record batch. Return ``records`` if it should be written, or else the response.

    Args:
        held_back: the epoch and sequence number of this producer's first batch that was refused
            temporarily on the same connection.
        ahead_max_ms: how far a record's time may be ahead of the tick or ``wall_us``, whichever is
            later. Ticks lag behind the wall clock for some seconds after it has jumped.
    """
    if records.producer >= 0:
        found = _session(fold, vcid, records, tick, held_back)
        if isinstance(found, Again):
            # A repeat gets its first result before any other check [C4].
            return found
        if found is not None:
            return Refuse(refusal=found, rests_on=fold.next_seq)
    refused = (
        _channel(fold, vcid)
        or _malformed(records, max(tick, wall_us), ahead_max_ms)
        or _pressed(records, pressure)
    )
    return records if refused is None else Refuse(refusal=refused, rests_on=fold.next_seq)


def _session(
    fold: Fold, vcid: int, records: Records, tick: int, held_back: tuple[int, int] | None
) -> Again | Refusal | None:
    who = f"Kafka producer {records.producer}"
    session = fold.kafka_sessions.get((vcid, records.producer))
    if session is None:
        if (
            held_back is not None
            and held_back[0] == records.epoch
            and held_back[1] != records.sequence
        ):
            text = f"{who}: sequence {held_back[1]} was refused temporarily and must be sent again first"
            return Refusal(kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS)
        if not fold.kafka_sessions.has_room(tick, fold.limits):
            text = (
                f"{who} has to wait: {len(fold.kafka_sessions)} producers, counted per partition, "
                f"have written to this log in the last {fold.limits.session_young_us // 60_000_000} "
                "minutes; reuse producers, or spread the partitions over more logs"
            )
            return Refusal(
                kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS, reason=TABLE_FULL
            )
        return None
    if records.epoch < session.epoch:
        text = f"{who}: epoch {records.epoch} was replaced by {session.epoch}"
        return Refusal(kind=ErrorCode.STALE_PRODUCER, message=text)
    if records.epoch == session.epoch:
        for written in session.results:
            if (written.sequence, written.count) == (records.sequence, records.count):
                return Again(offset=written.offset)
    if follows(session, records):
        return None
    expected = session.results[-1].next_sequence if records.epoch == session.epoch else 0
    text = f"{who}: sequence {records.sequence} came where {expected} must follow"
    return Refusal(kind=ErrorCode.GAP, message=text, expected=expected)


def _channel(fold: Fold, vcid: int) -> Refusal | None:
    if vcid not in fold.vchannels or vcid in fold.mirrors:
        return write_refusal(fold, vcid)
    if fold.counted_from < 0:
        text = "this store is at feature level 1: run `woodpecker cluster upgrade` to enable Kafka clients"
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=TABLE_FULL_MS)
    return None


def _malformed(records: Records, now_us: int, ahead_max_ms: int) -> Refusal | None:
    if records.size_bytes > BATCH_MAX_BYTES:
        text = f"a batch of {records.size_bytes} bytes; the limit is {BATCH_MAX_BYTES}"
        return Refusal(kind=ErrorCode.INVALID, message=text, reason=TOO_LARGE)
    ahead_ms = records.newest_ms - now_us // 1000
    if ahead_ms > ahead_max_ms:
        text = (
            f"a record's time is {ahead_ms} ms ahead of this node's clock, and the topic's "
            f"message.timestamp.after.max.ms is {ahead_max_ms}"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text, reason=BAD_TIME)
    return None


def _pressed(records: Records, pressure: Pressure) -> Refusal | None:
    if pressure.refusal is not None:
        return pressure.refusal
    if records.size_bytes <= pressure.room_bytes and not pressure.is_rejecting:
        return None
    text = "this channel's log is not accepting writes at the moment; try again later"
    return Refusal(kind=ErrorCode.LATER, message=text, after_ms=PRESSED_MS)
