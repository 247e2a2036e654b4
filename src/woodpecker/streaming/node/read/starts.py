"""Resolves a consumer's requested start into a position and the seq at which to begin reading.

A start that was trimmed is refused with the earliest seq, never skipped silently [C32].
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from woodpecker.errors import OutOfRange
from woodpecker.streaming.core.admission import gone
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
    if start.term > place.term:
        raise Refused(moved(f"that position is of term {start.term}, this owner of {place.term}"))
    earliest = max(place.earliest, channel.trim_before, channel.seq)
    position = await _position_of(place, vcid, start, earliest)
    acked = place.sequencer.acked
    if position.seq > acked:
        # A replaced leader must not report that a seq is beyond the tail.
        await place.prove()
        acked = place.sequencer.acked
        if position.seq > acked:
            text = f"seq {position.seq} is beyond the tail of channel {channel.name!r} ({acked}); "
            text += "begin at it or before, or at 'latest'"
            raise Refused(Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text))
    if position.seq == acked:
        low = place.sequencer.low
    elif position.seq < earliest:
        raise Refused(out_of_range(channel, position.seq, earliest))
    else:
        try:
            low = await _low_of(place, position, acked)
        except Refused:
            # If the log was trimmed in the meantime, search again.
            if start.form in _BY_SEARCH and place.earliest > earliest:
                return await begin_of(place, vcid, start)
            raise
        earliest = max(earliest, place.earliest)
        is_cut = max(low, channel.seq) < place.earliest and position.seq != earliest
        if is_cut and start.form not in _BY_SEARCH:
            # The position was trimmed in the meantime, or the beginning of a transaction that is
            # delivered there was. That must not be skipped silently [C32].
            raise Refused(out_of_range(channel, position.seq, earliest))
    position = replace(position, low=low, term=place.term)
    return Begin(position=position, read_from=read_from(position, earliest=place.earliest))


def out_of_range(channel: Vchannel, seq: int, earliest: int) -> Refusal:
    """Build the refusal for a start at ``seq`` that was trimmed."""
    text = f"channel {channel.name!r}: what begins at seq {seq} was trimmed; the earliest is {earliest}"
    return Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, earliest=earliest)


async def _position_of(place: Serving, vcid: int, start: Start, earliest: int) -> Position:
    channel = await channel_of(place, vcid)
    match start.form:
        case StartForm.EARLIEST:
            return Position(max(earliest, await kept_from(place, channel)))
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
            seq = await seq_at(place, start.value)
            # Nothing here is that recent, but a newer leader may have such messages.
            if seq == acked:
                await place.prove()
            return Position(max(seq, earliest))


async def stable_position(place: Serving, vcid: int) -> Position | None:
    """Return the position before which consumers pause, or None if no transaction is open [C79]."""
    oldest = place.isolation.oldest_open(vcid)
    if oldest is None:
        return None
    earliest = max(place.earliest, (await channel_of(place, vcid)).trim_before)
    if oldest.seq >= earliest:
        return Position(oldest.seq, 0, oldest.tick - 1, oldest.low, place.term)
    # The beginning of the transaction was trimmed.
    seq = min(earliest, place.sequencer.acked)
    return Position(seq, low=await _low_of(place, Position(seq), place.sequencer.acked))


async def kept_from(place: Serving, channel: Vchannel) -> int:
    """Return the first seq that is within the channel's own retention age.

    The log may hold older messages, because it keeps the longest retention of all its channels.
    """
    if channel.retention_age_s is None:
        return 0
    return await seq_at(place, place.sequencer.age_clock_us - channel.retention_age_s * 1_000_000)


async def seq_at(place: Serving, tick: int) -> int:
    """Return the seq of the first entry at or after ``tick``, or the tail if there is none.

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
