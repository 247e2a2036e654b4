"""Resolves a consumer's requested start into a position and the seq at which to begin reading.

A start that was trimmed is refused with the earliest seq, never skipped silently [C32].
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import PLAIN
from woodpecker.streaming.core.admission import gone
from woodpecker.streaming.core.archive_search import Wanted, first_seq, read_low
from woodpecker.streaming.core.assembly import read_from
from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Position, Start, StartForm
from woodpecker.streaming.node.sequencer import moved
from woodpecker.streaming.node.serving import Serving

# These forms ask for the first position that still exists, so a trim is no error for them.
_BY_SEARCH = (StartForm.EARLIEST, StartForm.LATEST, StartForm.TICK, StartForm.TIME)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class Begin:
    """Where a consumer begins.

    Attributes:
        position: everything at or above it is delivered.
        read_from: the seq of the batch at which reading begins.
    """

    position: Position
    read_from: int


async def channel_of(place: Serving, vcid: int) -> Vchannel:
    """Return a channel from the fold, proving ownership before reporting an unknown one [C7].

    Raises: Refused: GONE if it does not exist; MOVED if it may exist on a newer leader.
    """
    fold = place.sequencer.fold
    channel = fold.vchannels.get(vcid)
    if channel is None:
        if vcid not in fold.deleted:
            await place.prove()
        raise Refused(gone(vcid))
    return channel


async def begin_of(place: Serving, vcid: int, start: Start) -> Begin:
    """Resolve ``start`` into the place where a consumer of the channel begins.

    Raises: Refused: OUT_OF_RANGE; MOVED if the position comes from a newer term; GONE, UNAVAILABLE
        and others.
    """
    channel = await channel_of(place, vcid)
    if refusal := place.history.refusal(Position(start.value, start.index, term=start.term)):
        raise Refused(refusal)
    if start.term > place.term:
        raise Refused(
            moved(
                f"that position belongs to term {start.term}, but this leader has term {place.term}"
            )
        )
    position = await _position_of(place, vcid, start, start_of(place, vcid))
    acked = place.sequencer.acked
    if position.seq > acked:
        # A replaced leader must not report that a seq is beyond the tail.
        await place.prove()
        acked = place.sequencer.acked
        if position.seq > acked:
            text = f"seq {position.seq} is beyond the tail of channel {channel.name!r} ({acked}); "
            text += "start at or before the tail, or at 'latest'"
            raise Refused(Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text))
    channel = await channel_of(place, vcid)
    earliest = start_of(place, vcid)
    if position.seq < earliest and position.seq != acked:
        if start.form not in _BY_SEARCH:
            raise Refused(out_of_range(channel, position.seq, earliest))
        position = Position(min(earliest, acked))
    known = place.earliest
    try:
        low = await _low_in_log(place, vcid, position, acked)
    except Refused:
        # If the log was trimmed in the meantime, the position may be in the archive now.
        if place.earliest > known:
            return await begin_of(place, vcid, start)
        raise
    if low is None:
        # The slices need no ``low``, and the channel's creation is a valid one for any position.
        position = replace(position, low=channel.seq, term=place.term)
        return Begin(position=position, read_from=channel.seq)
    is_cut = low < place.earliest and position.seq != earliest
    if is_cut and place.earliest > known:
        return await begin_of(place, vcid, start)
    if is_cut and start.form not in _BY_SEARCH:
        # The beginning of a transaction that is delivered there was trimmed. That must not be
        # skipped silently [C32].
        raise Refused(out_of_range(channel, position.seq, max(earliest, place.earliest)))
    first = read_from(replace(position, low=low), earliest=place.earliest)
    position = replace(position, low=min(low, position.seq), term=place.term)
    return Begin(position=position, read_from=first)


def start_of(place: Serving, vcid: int) -> int:
    """Return the seq at which a channel begins, which may be far below its log's first [C57]."""
    return first_seq(place.sequencer.fold, vcid, place.sequencer.low, place.earliest)


async def _low_in_log(place: Serving, vcid: int, position: Position, acked: int) -> int | None:
    """Return where to read the log from for a position, or None if it is in the archive."""
    sequencer = place.sequencer
    if position.seq < sequencer.fold.archives.of(vcid).end_seq:
        return None
    if position.seq == sequencer.acked:
        return sequencer.low
    needed = read_low(sequencer.fold, vcid, sequencer.low)
    if position.seq < needed:
        position = Position(needed)
    return max(needed, await _low_of(place, position, acked))


def out_of_range(channel: Vchannel, seq: int, earliest: int) -> Refusal:
    """Build the refusal for a start at ``seq`` that was trimmed."""
    text = f"channel {channel.name!r}: what begins at seq {seq} was trimmed; the earliest is {earliest}"
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, earliest=earliest)


async def _position_of(place: Serving, vcid: int, start: Start, earliest: int) -> Position:
    channel = await channel_of(place, vcid)
    match start.form:
        case StartForm.EARLIEST:
            return Position(max(earliest, await _kept_from(place, vcid, channel)))
        case StartForm.LATEST:
            tail = Position(place.sequencer.acked, low=place.sequencer.low)
            tail = await stable_position(place, vcid) or tail
            # A replaced leader's tail lies before what its successor has acknowledged [C30].
            await place.prove()
            return tail
        case StartForm.SEQ | StartForm.POSITION:
            return Position(start.value, start.index, low=start.low)
        case StartForm.AFTER:
            return Position(start.value, start.index, low=start.low).after()
        case StartForm.TICK | StartForm.TIME:
            acked = place.sequencer.acked
            seq = await channel_seq_at(place, vcid, start.value)
            # Nothing here is that recent, but a newer leader may have such messages.
            if seq == acked:
                await place.prove()
            return Position(max(seq, earliest))


async def stable_position(place: Serving, vcid: int) -> Position | None:
    """Return the position before which consumers pause, or None if no transaction is open [C78]."""
    oldest = place.isolation.oldest_open(vcid)
    if oldest is None:
        return None
    earliest = max(place.earliest, (await channel_of(place, vcid)).trim_before)
    if oldest.seq >= earliest:
        return Position(oldest.seq, 0, oldest.tick - 1, oldest.low, place.term)
    # The beginning of the transaction was trimmed.
    seq = min(earliest, place.sequencer.acked)
    return Position(seq, low=await _low_of(place, Position(seq), place.sequencer.acked))


async def _kept_from(place: Serving, vcid: int, channel: Vchannel) -> int:
    """Return the first seq that is within the channel's own retention age.

    The log and the archive may hold older messages, because they are freed in larger pieces.
    """
    if channel.retention_age_s is None:
        return 0
    return await channel_seq_at(place, vcid, aged_tick(place, channel))


def aged_tick(place: Serving, channel: Vchannel) -> int:
    """Return the first tick that is within a channel's retention age."""
    return place.sequencer.age_clock_us - (channel.retention_age_s or 0) * 1_000_000


async def channel_seq_at(place: Serving, vcid: int, tick: int) -> int:
    """Return a seq from which a channel delivers exactly the messages at or after ``tick``."""
    archives, wanted = place.sequencer.fold.archives, Wanted(tick=tick)
    while True:
        archive = archives.of(vcid)
        number = wanted.first_in(archive.slices)
        if number < len(archive.slices):
            if wanted.is_at_start_of(archive.slices[number]):
                return archive.slices[number].first_seq
            for entry in (await place.slices.block(vcid, wanted)).entries[:1]:
                return entry.seq + (max(0, tick - entry.tick) if entry.kind == PLAIN else 0)
            continue
        known = place.earliest
        try:
            seq = await seq_at(place, tick)
        except OutOfRange as error:
            place.trimmed(-1, error)
            if place.earliest == known:
                raise
            continue
        # Otherwise the search may have missed messages that have left the log meanwhile.
        if archives.of(vcid).end_seq == archive.end_seq:
            return max(seq, archive.end_seq)


async def seq_at(place: Serving, tick: int) -> int:
    """Return the seq of the log's first entry at or after ``tick``, or the tail if there is none.

    The tail is taken at the call. What is acknowledged during the search counts as later [C30].
    """
    acked = place.sequencer.acked
    if tick > place.sequencer.ticks.acked:
        return acked
    try:
        when = _EPOCH + timedelta(microseconds=max(tick, 0))
    except OverflowError:
        return acked
    async with place.log.read_batches(when, acked, follow=True) as batches:
        async for batch in batches:
            # The batch may begin before the tick if the log's readers lag behind.
            at = bisect_left(batch.timestamps_us, tick)
            if at < len(batch):
                return batch.first_seq + at
    return acked


async def _low_of(place: Serving, position: Position, acked: int) -> int:
    """Return the seq of the batch to read from to see the delivery at ``position`` in full."""
    try:
        if 0 <= position.low <= position.seq and await _begins_at(place, position.low, acked):
            return position.low
        return await low_at(place, position.seq)
    except OutOfRange as error:
        raise Refused(place.trimmed(position.seq, error)) from error


async def low_at(place: Serving, seq: int) -> int:
    """Return ``low`` of the batch that contains ``seq``. Raises: OutOfRange, Corrupt and others."""
    if seq >= place.sequencer.acked:
        return place.sequencer.low
    return (await place.runs.at(seq, place.sequencer.acked)).holding(seq).meta.column.low


async def _begins_at(place: Serving, seq: int, acked: int) -> bool:
    """Return whether a batch begins at ``seq``. This validates a ``low`` sent by a client."""
    if seq == acked:
        return True
    number = place.tail.attach(seq)
    if number is not None:
        slot = place.tail.read(number)
        while slot is not None and slot.meta is None:
            slot = place.tail.read(slot.number + 1)
        return slot is not None and slot.meta is not None and slot.meta.seq == seq
    if seq < place.earliest:
        return False
    run = await place.runs.at(seq, acked)
    return run.holding(seq).meta.seq == seq
