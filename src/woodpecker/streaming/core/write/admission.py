"""Admission decides whether a batch may be written, and how to respond to a repeat.

Every decision rests on the fold with all *sequenced* batches applied, acknowledged or not. Nothing
here changes the fold.

- [C4] A repeat gets its first result before the size, channel, transaction or rate is checked.
  Limits may have changed since, and a batch that is in the log must not be refused.
- [C5] Nothing is awaited between ``judge`` and the sequencing of the batch that it has admitted.
- [C6] A response that depends on unacknowledged batches waits until they are acknowledged.
- [C7] A final refusal that rests on something *missing* from the fold needs a proof of ownership
  that began after the batch arrived. A replaced leader has not seen its successor's channels or
  batches. If it refused, the client would reuse the sequence number, and the next batch would be
  mistaken for a repeat.
- [C8] An unknown anonymous producer whose id was granted at or below ``forgotten_tick`` is
  ``EXPIRED``, because it may have been forgotten. One granted later was never in the log.
- [C207] A leader never judges a partition that it has ceded. Its copy of a session may be outdated,
  and the channel is not gone.
"""

from msgspec import Struct, structs

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.batch_meta import NO_TXN, BatchMeta, Body, Data, StreamColumn
from woodpecker.streaming.core.channels import growth
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import FINISHED, TABLE_FULL, ErrorCode, Refusal
from woodpecker.streaming.core.tables.producers import Result, Session
from woodpecker.streaming.core.tables.transactions import Txn
from woodpecker.streaming.core.write.producer_names import name_of, namesake_of
from woodpecker.streaming.settings import StreamSettings

MIN_KEEP_ALIVE_MS, MAX_KEEP_ALIVE_MS = 1_000, 60_000
ENTRY_BYTES = 64  # the overhead of one entry in the writer's queue
TABLE_FULL_MS = 1_000
PRESSED_MS = 100
# Kafka's batches leave this share of the queue free. They cannot be sent at a lower rate, so a
# flood of them would otherwise keep the queue so full that native producers are slowed or refused.
SPARED_SHARE = 0.3
READ_ONLY = "read-only"  # the ``Refusal.reason`` of a write to a mirror
TRUE_FOR_EVER = frozenset(
    {ErrorCode.STALE_PRODUCER, ErrorCode.ABORTED, ErrorCode.MOVED, ErrorCode.LATER}
)


class Asked(Struct, frozen=True, kw_only=True):
    """A batch as the producer sent it (``frames.Batch``), with the identity of its session."""

    producer: str
    epoch: int  # 0: anonymous
    sequence: int
    vcid: int
    count: int  # messages
    size_bytes: int = 0  # payloads, keys, properties
    largest_bytes: int = 0  # largest message
    number: int = -1
    begin: bool = False
    commit: bool = False
    abort: bool = False
    join: bool = False
    keep_alive_ms: int = 0
    grant_tick: int = -1
    type: str = ""
    divided_by: int = 0


class Pressure(Struct, frozen=True, kw_only=True):
    """The back-pressure and quota state that may keep a valid batch out for now."""

    is_rejecting: bool = False  # the rate is REJECT
    room_bytes: int = 1 << 62  # free in the queue; commits and aborts use the control share
    control_room_bytes: int = 1 << 62
    refusal: Refusal | None = None  # set if a quota is exceeded


class Admit(Struct, frozen=True, kw_only=True):
    """The decision to write the batch."""

    data: Data  # ``data_of`` fills in ``txn``
    vcid: int
    count: int  # entries of the log batch: one if it has no messages


@dataclass(frozen=True, slots=True, kw_only=True)
class Repeat:
    """The batch was written before.

    Respond with ``result`` once everything below ``result.end`` is acknowledged.
    """

    result: Result


@dataclass(frozen=True, slots=True, kw_only=True)
class Refuse:
    """The decision not to write the batch.

    Respond once everything below ``rests_on`` is acknowledged, or at once if that is 0 [C6]. If
    ``needs_proof`` is set, also wait for a proof of ownership that began after the batch arrived,
    because a replaced leader with outdated tables must not give a final refusal [C7]. If the writer
    ends or the proof fails, respond with MOVED.
    """

    refusal: Refusal
    rests_on: int = 0

    @property
    def needs_proof(self) -> bool:
        """Whether a replaced leader could be wrong here, because it lacks the end of the log."""
        return self.rests_on > 0 and self.refusal.kind not in TRUE_FOR_EVER


def judge(
    fold: Fold, asked: Asked, *, tick: int, pressure: Pressure, settings: StreamSettings
) -> Admit | Repeat | Refuse:
    """Validate a batch that reached the serving leader with the right term and incarnation.

    The session is checked first, so a repeat gets its first result whatever has changed since [C4].

    Args:
        tick: the tick that the batch's first entry would get now (``Ticks.first``).
    """
    if fold.ceded and (moved := ceded(fold, asked.vcid)):
        return Refuse(refusal=moved)
    session = fold.sessions.get(asked.producer)
    first = _unknown(fold, asked, tick) if session is None else _known(session, asked)
    if first is None and asked.epoch:
        first = _fenced_by_namesake(fold, asked)
    if first is not None:
        return first if isinstance(first, Repeat) else _resting(fold, first)
    plain = _malformed(asked, settings)
    if plain is not None:
        return Refuse(refusal=plain)
    closed = write_refusal(fold, asked.vcid)
    if closed is None and asked.divided_by and asked.vcid in fold.growths:
        topic = fold.vchannels[asked.vcid].topic
        closed = growth.refusal_of(asked.divided_by, fold.growths[asked.vcid], topic)
    if closed is not None:
        return _resting(fold, closed)
    txn: Txn | None = None
    if asked.number >= 0:
        found = _transaction(fold, asked, settings)
        if isinstance(found, Refusal):
            return _resting(fold, found)
        txn = found
    pressed = _pressed(asked, pressure)
    if pressed is not None:
        return Refuse(refusal=pressed)
    return _admit(asked, txn, settings)


def _resting(fold: Fold, refusal: Refusal) -> Refuse:
    return Refuse(refusal=refusal, rests_on=fold.next_seq)


def _known(session: Session, asked: Asked) -> Repeat | Refusal | None:
    """Check a batch against its existing session. Return None if it is the next batch."""
    expected = session.last_sequence + 1
    if asked.epoch == session.epoch and asked.sequence == expected:
        return None
    who = f"producer {name_of(asked.producer)!r}"
    if asked.epoch > session.epoch:
        return Refusal(
            kind=ErrorCode.MOVED,
            message=f"{who}: epoch {asked.epoch} was granted by a newer leader; look up the current leader",
        )
    if asked.epoch < session.epoch:
        return _replaced(asked, session)
    if asked.sequence > expected:
        return _gap(asked, expected)
    for result in session.results:
        if result.sequence == asked.sequence:
            return Repeat(result=result)
    return Refusal(
        kind=ErrorCode.EXPIRED,
        message=f"{who}: sequence {asked.sequence} is older than the results kept; it was written, but its position is no "
        "longer known",
    )


def _fenced_by_namesake(fold: Fold, asked: Asked) -> Refusal | None:
    """Return a refusal if the name's other session in this channel is newer [C142]."""
    other = fold.sessions.get(namesake_of(asked.producer, asked.vcid))
    return _replaced(asked, other) if other is not None and other.epoch > asked.epoch else None


def _replaced(asked: Asked, newer: Session) -> Refusal:
    text = replaced_text(asked.producer, asked.epoch, newer.epoch)
    return Refusal(kind=ErrorCode.STALE_PRODUCER, message=text)


def replaced_text(producer: str, epoch: int, newer: int) -> str:
    """Return what a fenced producer is told."""
    return (
        f"producer {name_of(producer)!r}: epoch {epoch} was replaced by {newer}, because another "
        "producer took its name or the store was restored; open a new producer"
    )


def _unknown(fold: Fold, asked: Asked, tick: int) -> Refusal | None:
    """Check a batch that has no session. Return None if it may start one.

    An id that was granted after every forgotten session has never written anything [C8].
    """
    who = f"producer {name_of(asked.producer)!r}"
    if asked.epoch > 0 or asked.grant_tick <= fold.sessions.forgotten_tick:
        return Refusal(
            kind=ErrorCode.EXPIRED,
            message=f"{who} was idle for so long that it was forgotten; whether sequence {asked.sequence} "
            "was written is not known; open a new producer",
        )
    if asked.grant_tick > tick:
        return Refusal(
            kind=ErrorCode.INVALID, message=f"{who}: its grant was not made here; attach again"
        )
    if asked.sequence > 0:
        return _gap(asked, 0)
    if not fold.sessions.has_room(tick, fold.limits):
        return Refusal(
            kind=ErrorCode.LATER,
            message=f"{who}: {len(fold.sessions)} producers write to this log, which is the limit; try again later",
            reason=TABLE_FULL,
            after_ms=TABLE_FULL_MS,
        )
    return None


def _gap(asked: Asked, expected: int) -> Refusal:
    return Refusal(
        kind=ErrorCode.GAP,
        message=f"producer {name_of(asked.producer)!r}: sequence {asked.sequence} came before {expected}; "
        f"send again from {expected}",
        expected=expected,
    )


def gone(vcid: int) -> Refusal:
    """Return the refusal for a request that names a channel which does not exist.

    A user who may not see a channel gets the same words, so that they reveal nothing.
    """
    return Refusal(
        kind=ErrorCode.GONE,
        message=f"the channel (id {vcid}) was deleted, and its name with it, or you have no "
        "permission for it; check your grants, or make a new one with create_channel()",
    )


def ceded(fold: Fold, vcid: int) -> Refusal | None:
    """Return a refusal if a split has moved the channel to another log [C207]."""
    child = fold.child_for(vcid)
    if child is None:
        return None
    text = f"channel {vcid} has moved to pchannel {child}; look up its current leader"
    return Refusal(kind=ErrorCode.MOVED, message=text)


def absent(fold: Fold, vcid: int) -> Refusal:
    """Return the refusal for a channel that the fold lacks: it has either moved or is gone."""
    return ceded(fold, vcid) or gone(vcid)


def read_only(name: str, action: str = "write to") -> Refusal:
    """Return the refusal for a write to a mirror."""
    return Refusal(
        kind=ErrorCode.INVALID,
        message=f"channel {name!r} is a read-only mirror: {action} its source, or make it writable "
        "with `woodpecker mirror promote`",
        reason=READ_ONLY,
    )


def finished(name: str, what: str = "takes no more messages") -> Refusal:
    """Return the refusal for a write to a finished channel, which is final."""
    text = f"channel {name!r} is finished and {what}: use another channel"
    return Refusal(kind=ErrorCode.INVALID, message=text, reason=FINISHED)


def write_refusal(fold: Fold, vcid: int) -> Refusal | None:
    """Return a refusal if a channel is missing, finished [C1800] or only for copiers [C190]."""
    if vcid not in fold.vchannels:
        return absent(fold, vcid)
    if vcid in fold.finished:
        return finished(fold.vchannels[vcid].name)
    return read_only(fold.vchannels[vcid].name) if vcid in fold.mirrors else None


def trim_refusal(fold: Fold, vcid: int) -> Refusal | None:
    """Return a refusal if only copiers may move a channel's start [C194]."""
    return read_only(fold.vchannels[vcid].name, "trim") if vcid in fold.mirrors else None


def too_large(size_bytes: int, largest_bytes: int, settings: StreamSettings) -> Refusal | None:
    """Return a refusal if a batch or its largest message is too large, even an ephemeral one."""
    if largest_bytes <= settings.message_max_bytes and size_bytes <= settings.batch_max_bytes:
        return None
    return _invalid(
        f"a batch of {size_bytes} bytes, largest message {largest_bytes}; the limits are {settings.batch_max_bytes} "
        f"and {settings.message_max_bytes}"
    )


def _malformed(asked: Asked, settings: StreamSettings) -> Refusal | None:
    """Return a refusal if the batch is invalid regardless of the state of the fold."""
    large = too_large(asked.size_bytes, asked.largest_bytes, settings)
    if large is not None:
        return large
    is_end = asked.commit or asked.abort
    needs_number = asked.begin or is_end or asked.join
    if asked.number < (0 if needs_number else NO_TXN):
        return _invalid("begin, commit, abort and join need the number of a transaction, from 0 on")
    if asked.abort and (asked.begin or asked.commit or asked.count):
        return _invalid("an abort must not carry messages")
    if asked.join and not asked.commit:
        return _invalid("join is allowed only together with commit")
    if not asked.count and not (asked.begin or is_end):
        return _invalid("a batch without messages")
    keep_alive = asked.keep_alive_ms or settings.transaction_keep_alive_ms
    if asked.begin and not MIN_KEEP_ALIVE_MS <= keep_alive <= MAX_KEEP_ALIVE_MS:
        return _invalid(
            f"keep-alive of {keep_alive} ms; the allowed range is {MIN_KEEP_ALIVE_MS} to {MAX_KEEP_ALIVE_MS}"
        )
    return None


def _invalid(message: str) -> Refusal:
    return Refusal(kind=ErrorCode.INVALID, message=message)


def _transaction(fold: Fold, asked: Asked, settings: StreamSettings) -> Txn | Refusal | None:
    """Return the open transaction that the batch continues, None if it begins one, or a refusal."""
    session = fold.sessions.get(asked.producer)
    if asked.begin:
        refused = _may_begin(fold, session, asked, settings)
        entries, size_bytes, found = 0, 0, None
    else:
        txn_id = open_txn(fold, asked.producer, asked.number)
        if txn_id is None:
            return _not_open(session, asked)
        found = fold.open[txn_id]
        entries, size_bytes = found.entries, found.size_bytes
        refused = None
        if found.vcid != asked.vcid:
            refused = _invalid(
                f"transaction {asked.number} is on channel {found.vcid}, not {asked.vcid}"
            )
    too_large = (
        entries + asked.count > settings.transaction_max_entries
        or size_bytes + asked.size_bytes > settings.transaction_max_bytes
    )
    if refused is None and too_large:
        refused = _invalid(
            f"transaction {asked.number} would have {entries + asked.count} messages, {size_bytes + asked.size_bytes} "
            f"bytes; the limits are {settings.transaction_max_entries} and {settings.transaction_max_bytes}; abort it"
        )
    return found if refused is None else refused


def open_txn(fold: Fold, producer: str, number: int) -> int | None:
    """Return the id of the producer's open transaction with this ``number``, or None."""
    session = fold.sessions.get(producer)
    for txn_id in () if session is None else session.open:
        if fold.open[txn_id].number == number:
            return txn_id
    return None


def _may_begin(
    fold: Fold, session: Session | None, asked: Asked, settings: StreamSettings
) -> Refusal | None:
    if session is not None and asked.number <= session.last_number:
        return _invalid(
            f"transaction {asked.number} after {session.last_number}: transaction numbers must increase"
        )
    if session is not None and len(session.open) >= settings.transactions_per_session:
        return _invalid(
            f"{len(session.open)} transactions of this producer are open; the limit is "
            f"{settings.transactions_per_session}"
        )
    if len(fold.open) >= settings.transactions_open:
        return Refusal(
            kind=ErrorCode.LATER,
            message=f"{len(fold.open)} transactions are open here; try again later",
            reason=TABLE_FULL,
            after_ms=TABLE_FULL_MS,
        )
    return None


def _not_open(session: Session | None, asked: Asked) -> Refusal:
    """Return the refusal for a batch whose transaction is not open."""
    number = asked.number
    if session is None or number > session.last_number:
        return _invalid(f"transaction {number} was never begun")
    for verdict in session.verdicts:
        if (verdict.epoch, verdict.number) == (asked.epoch, number):
            if verdict.position is not None:
                return _invalid(
                    f"transaction {number} is committed already, at {verdict.position.seq}"
                )
            return Refusal(
                kind=ErrorCode.ABORTED,
                message=f"transaction {number} was aborted: {verdict.reason}; run the whole transaction again",
                reason=verdict.reason,
            )
    return _invalid(f"transaction {number} was decided long ago")


def _pressed(asked: Asked, pressure: Pressure) -> Refusal | None:
    """Return a refusal if a quota or back-pressure keeps the batch out.

    A commit or abort without messages needs only room in the control share, because ending a
    transaction frees what others wait for.
    """
    is_end = (asked.commit or asked.abort) and not asked.count
    if pressure.refusal is not None and not is_end:
        return pressure.refusal
    room = pressure.control_room_bytes if is_end else pressure.room_bytes
    if asked.size_bytes + ENTRY_BYTES * max(asked.count, 1) <= room and (
        is_end or not pressure.is_rejecting
    ):
        return None
    return Refusal(
        kind=ErrorCode.LATER,
        message="this channel's log is not accepting messages at the moment; try again later",
        after_ms=PRESSED_MS,
    )


def _admit(asked: Asked, txn: Txn | None, settings: StreamSettings) -> Admit:
    entries = 0 if txn is None else txn.entries
    data = Data(
        producer=asked.producer,
        epoch=asked.epoch,
        sequence=asked.sequence,
        size_bytes=asked.size_bytes,
        number=asked.number,
        begin=asked.begin,
        commit=asked.commit,
        abort=asked.abort,
        join=asked.join,
        hollow=not asked.count,
        entries=entries + asked.count if asked.commit else 0,
        keep_alive_ms=(asked.keep_alive_ms or settings.transaction_keep_alive_ms) * asked.begin,
        type=asked.type,
    )
    return Admit(data=data, vcid=asked.vcid, count=max(asked.count, 1))


# ------------------------------------------------------------------------- building metadata


def data_of(fold: Fold, admit: Admit) -> Data:
    """Return the body of an admitted batch at the fold's next seq."""
    data = admit.data
    if data.begin:
        return structs.replace(data, txn=fold.next_seq)
    if data.number >= 0:
        txn_id = open_txn(fold, data.producer, data.number)
        return structs.replace(data, txn=NO_TXN if txn_id is None else txn_id)
    return data


def data_meta(fold: Fold, admit: Admit, *, tick: int, limit: int) -> BatchMeta:
    """Return the metadata of an admitted batch at the fold's next seq."""
    data = data_of(fold, admit)
    return meta_of(fold, data, tick=tick, limit=limit, vcid=admit.vcid, count=admit.count)


def meta_of(
    fold: Fold, body: Body, *, tick: int, limit: int, term: int = 0, vcid: int = 0, count: int = 1
) -> BatchMeta:
    """Return the metadata of a batch at the fold's next seq. ``term`` defaults to the fold's."""
    offset = fold.first_offset(body, vcid, count)
    column = StreamColumn(term or fold.term, limit, fold.low, body, vcid, offset)
    return BatchMeta(fold.next_seq, count, tick, column)
