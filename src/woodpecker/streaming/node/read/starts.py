"""Resolves a consumer's requested start into a position and the seq at which to begin reading.

A reader whose next message was removed is refused, so that none is skipped silently [C32].
"""

from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import OutOfRange
from woodpecker.streaming.core.archive.search import read_low
from woodpecker.streaming.core.backup.history import of_later_copy, of_no_leader
from woodpecker.streaming.core.channels.modes import is_restored
from woodpecker.streaming.core.fold import Vchannel
from woodpecker.streaming.core.mirror.rules import began_late
from woodpecker.streaming.core.read.assembly import read_from
from woodpecker.streaming.core.read.start import ChannelStart, out_of_range
from woodpecker.streaming.core.refusals import CUT_OFF, FOREIGN, ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import PartitionId, Position, Start, StartForm, Stop
from woodpecker.streaming.core.write.admission import ceded, gone
from woodpecker.streaming.node.read.locating import channel_seq_at, low_at, seq_at
from woodpecker.streaming.node.read.moving_starts import apply_age, exact_start
from woodpecker.streaming.node.serving import Serving

# These forms ask for the first position that still exists, so a trim is no error for them.
FROM_FIRST_KEPT = (StartForm.EARLIEST, StartForm.TICK, StartForm.TIME)
_BY_SEARCH = (*FROM_FIRST_KEPT, StartForm.LATEST)
FIRST_TICK = 1  # no entry has a lower one


@dataclass(frozen=True, slots=True, kw_only=True)
class Begin:
    """Where a consumer begins.

    Attributes:
        position: everything at or above it is delivered.
        read_from: the seq of the batch at which reading begins.
    """

    position: Position
    read_from: int


def wants_first_kept(start: Start) -> bool:
    """Return whether a reader may skip what is removed before it gets its first message.

    A replica begins at the first tick because it needs every message [C261].
    """
    is_from_nothing = start.form is StartForm.TICK and start.value == FIRST_TICK
    return start.form in FROM_FIRST_KEPT and not is_from_nothing


async def channel_of(serving: Serving, vcid: int) -> Vchannel:
    """Return a channel from the fold, proving ownership before reporting an unknown one [C7].

    Raises: Refused: GONE if it does not exist; MOVED if it may exist on a newer leader.
    """
    fold = serving.sequencer.fold
    channel = fold.vchannels.get(vcid)
    if channel is None:
        if refusal := ceded(fold, vcid):
            raise Refused(refusal)
        if vcid not in fold.deleted:
            await serving.prove()
        raise Refused(gone(vcid))
    return channel


async def checked_channel(serving: Serving, vcid: int, given: Start | Stop) -> Vchannel:
    """Do the same as ``channel_of``, and refuse a position of another partition [C802, C805]."""
    channel = await channel_of(serving, vcid)
    if given.origin is not None:
        position = Position(given.value, given.index, term=given.term).of(given.origin)
        own = PartitionId(vcid, channel.number, channel.tick)
        refusal = serving.history.refusal_of_origin(position, own, channel.name)
        if refusal and refusal.reason != FOREIGN:
            raise Refused(refusal)
        if refusal and not (
            is_restored(serving.name) and serving.history.may_be_unnoted_original(given.origin, own)
        ):
            kept = await _start_for(serving, vcid, Position(0))
            raise Refused(replace(refusal, earliest=kept.position.seq))
    return channel


async def begin_of(serving: Serving, vcid: int, start: Start) -> Begin:
    """Resolve ``start`` into the position where a consumer of the channel begins.

    Raises: Refused: OUT_OF_RANGE; INVALID if the position is that of another partition; MOVED,
        GONE, UNAVAILABLE and others.
    """
    channel = await checked_channel(serving, vcid, start)
    await _check_term(serving, start)
    position = await _position_of(serving, vcid, start)
    acked = serving.sequencer.acked
    if position.seq > acked:
        # A replaced leader must not report that a seq is beyond the tail.
        await serving.prove()
        acked = serving.sequencer.acked
        if position.seq > acked:
            text = f"seq {position.seq} is beyond the tail of channel {channel.name!r} ({acked}); "
            text += "start at or before the tail, or at 'latest'"
            raise Refused(Refusal(kind=ErrorCode.OUT_OF_RANGE, message=text, reason=CUT_OFF))
    channel = await channel_of(serving, vcid)
    kept = await _start_for(serving, vcid, position)
    acked, earliest = serving.sequencer.acked, kept.position.seq
    if position < kept.position and position.seq != acked:
        if _is_missed(kept, start.form, position):
            raise Refused(out_of_range(channel, position.seq, earliest))
        position = min(kept.position, Position(acked))
    known = serving.earliest
    try:
        low = await _low_in_log(serving, vcid, position, acked)
    except Refused:
        # If the log was trimmed in the meantime, the position may be in the archive now.
        if serving.earliest > known:
            return await begin_of(serving, vcid, start)
        raise
    if low is None:
        # The slices need no ``low``, and the channel's creation is a valid one for any position.
        position = replace(position, low=channel.seq, term=serving.term)
        return Begin(position=position, read_from=channel.seq)
    if serving.earliest > max(known, low):
        # Beginning where the log now does would skip what has moved into the archive meanwhile.
        return await begin_of(serving, vcid, start)
    is_cut = low < serving.earliest and position.seq != earliest
    if is_cut and start.form not in _BY_SEARCH:
        # The beginning of a transaction that is delivered there was trimmed. That must not be
        # skipped silently [C32].
        raise Refused(out_of_range(channel, position.seq, max(earliest, serving.earliest)))
    first = read_from(replace(position, low=low), earliest=serving.earliest)
    position = replace(position, low=min(low, position.seq), term=serving.term)
    return Begin(position=position, read_from=first)


async def may_have_gap(serving: Serving, vcid: int, start: Start) -> bool:
    """Return True if a reader resumes at a tick, unless it is certain to miss nothing [C261].

    The ticks of removed messages are not stored, so only an older entry that is still in the
    archive or the log can prove that they lie before the start.

    Raises: as ``begin_of``.
    """
    if start.form is not StartForm.TICK:
        return False
    fold, channel = serving.sequencer.fold, await channel_of(serving, vcid)
    kept = serving.starts.sequenced(vcid)
    if start.value <= FIRST_TICK and began_late(fold, vcid):
        return True
    has_first_offset = kept.is_exact and not kept.offset and vcid in fold.offsets
    if has_first_offset or kept.removed_end <= Position(channel.seq + 1):
        return False
    slices = fold.archives.of(vcid).slices
    try:
        if slices and slices[0].first_tick < start.value:
            seq = await channel_seq_at(serving, vcid, start.value)
        else:
            seq = await seq_at(serving, start.value)
            # The search passes over a trim silently, and a leader hears late of its parent's trims.
            if seq <= serving.earliest or seq <= await serving.lineage.earliest():
                return True
    except OutOfRange:
        return True
    return kept.is_missed_from(Position(seq))


async def _start_for(serving: Serving, vcid: int, position: Position) -> ChannelStart:
    """Return the channel's start, which is durable and exact if that matters for ``position``."""
    while True:
        first = serving.starts.sequenced(vcid)
        if position < first.position and serving.starts.is_moving(vcid):
            await serving.settled()
        elif first.is_exact or not first.offset or position.seq >= serving.sequencer.acked:
            return first
        else:
            slices = serving.sequencer.fold.archives.of(vcid).slices
            if slices and position.seq >= slices[0].end_seq:
                return first
            await exact_start(serving, vcid)


def _is_missed(first: ChannelStart, form: StartForm, position: Position) -> bool:
    """Return whether a reader has asked for a message that was removed [C122]."""
    # ``OutOfRange.earliest`` is a bare seq, and must be a valid start even inside a batch.
    is_earliest = form is StartForm.SEQ and position == Position(first.position.seq)
    return form not in _BY_SEARCH and not is_earliest and first.is_missed_from(position)


async def _low_in_log(serving: Serving, vcid: int, position: Position, acked: int) -> int | None:
    """Return where to read the log from for a position, or None if it is in the archive."""
    sequencer = serving.sequencer
    if position.seq < sequencer.fold.archives.of(vcid).end_seq:
        return None
    if position.seq == sequencer.acked:
        return sequencer.low
    needed = read_low(sequencer.fold, vcid, sequencer.low)
    if position.seq < needed:
        position = Position(needed)
    return max(needed, await _low_of(serving, position, acked))


async def _check_term(serving: Serving, start: Start) -> None:
    """Raise Refused if a position comes from another history [C131], or from a newer leader."""
    if refusal := serving.history.refusal(Position(start.value, start.index, term=start.term)):
        raise Refused(refusal)
    if start.term > serving.term:
        # If this log has a newer leader, the proof fails and sends the client there [C803].
        await serving.prove()
        refusal = of_later_copy(start.term, serving.term)
        # A client that does not know of a split gives the positions of its own messages the
        # parent's term [C212].
        if refusal or not serving.sequencer.fold.parent:
            raise Refused(refusal or of_no_leader(start.term, serving.term))


async def _position_of(serving: Serving, vcid: int, start: Start) -> Position:
    match start.form:
        case StartForm.EARLIEST:
            await apply_age(serving, vcid)
            return Position(0)
        case StartForm.LATEST:
            tail = Position(serving.sequencer.acked, low=serving.sequencer.low)
            tail = await stable_position(serving, vcid) or tail
            # A replaced leader's tail lies before what its successor has acknowledged [C30].
            await serving.prove()
            return tail
        case StartForm.SEQ | StartForm.POSITION:
            return Position(start.value, start.index, low=start.low)
        case StartForm.AFTER:
            return Position(start.value, start.index, low=start.low).after()
        case StartForm.TICK | StartForm.TIME:
            await apply_age(serving, vcid)
            # A replica begins there, and the search would take several reads of the bucket.
            if start.value <= FIRST_TICK:
                return Position(0)
            acked = serving.sequencer.acked
            seq = await channel_seq_at(serving, vcid, start.value)
            # Nothing here is that recent, but a newer leader may have such messages.
            if seq == acked:
                await serving.prove()
            return Position(seq)


async def stable_position(serving: Serving, vcid: int) -> Position | None:
    """Return the position before which consumers pause, or None if no transaction is open [C78]."""
    oldest = serving.isolation.oldest_open(vcid)
    if oldest is None:
        return None
    earliest = max(serving.earliest, (await channel_of(serving, vcid)).trim_before)
    if oldest.seq >= earliest:
        return Position(oldest.seq, 0, oldest.tick - 1, oldest.low, serving.term)
    # The beginning of the transaction was trimmed.
    seq = min(earliest, serving.sequencer.acked)
    return Position(seq, low=await _low_of(serving, Position(seq), serving.sequencer.acked))


async def _low_of(serving: Serving, position: Position, acked: int) -> int:
    """Return the seq of the batch to read from to see the delivery at ``position`` in full."""
    try:
        if 0 <= position.low <= position.seq and await _begins_at(serving, position.low, acked):
            return position.low
        return await low_at(serving, position.seq)
    except OutOfRange as error:
        raise Refused(serving.trimmed(position.seq, error)) from error


async def _begins_at(serving: Serving, seq: int, acked: int) -> bool:
    """Return whether a batch begins at ``seq``. This validates a ``low`` sent by a client."""
    if seq == acked:
        return True
    number = serving.tail.attach(seq)
    if number is not None:
        slot = serving.tail.read(number)
        while slot is not None and slot.meta is None:
            slot = serving.tail.read(slot.number + 1)
        return slot is not None and slot.meta is not None and slot.meta.seq == seq
    if seq < serving.earliest:
        return False
    run = await serving.runs.at(seq, acked)
    return run.holding(seq).meta.seq == seq
