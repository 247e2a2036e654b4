"""Moves a channel's start for a trim, for DeleteRecords and for its retention age.

The archiver moves it too, by whole slices, which needs no read. To find the very message at which
an age ends does need one, so that is done only when a client asks where the channel begins.

Every function may raise Refused and the errors of the store. ``core/read/start.py`` has the rules.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec import structs

from woodpecker.errors import Corrupt
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.core.archive.expiry import Expiry, limits_of, may_expire, with_holds
from woodpecker.streaming.core.batch_meta import Cut, ExactCut, Trim
from woodpecker.streaming.core.read.start import (
    ChannelStart,
    channel_in,
    first_counted_offset,
    is_uncounted,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import Removal
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.ages import Cutoff
from woodpecker.streaming.node.read.locating import (
    channel_seq_at,
    last_between,
    offset_at,
    position_at,
    seq_at,
)
from woodpecker.streaming.node.read.message_holds import limit_for, load_holds
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.node.serving import Serving

Check = Callable[[Trim | Cut], Awaitable[None]]
"""Runs just before a record is written, and may refuse it."""


async def exact_start(serving: Serving, vcid: int, wanted: int = -1) -> ChannelStart:
    """Return a channel's durable start, by position and by offset.

    Args:
        wanted: an offset that the caller is about to read. If it is certainly kept, nothing is
            awaited, and the result may be too low.
    """
    starts, fold = serving.starts, serving.sequencer.fold
    while True:
        start = starts.sequenced(vcid)
        if wanted >= start.offset and (start.is_exact or _is_far(serving, vcid, start, wanted)):
            return starts.durable(vcid)
        if starts.is_moving(vcid):
            await serving.settled()
        elif start.is_exact:
            return start
        else:
            if start.position.seq < fold.counted_from:
                await check_counted(serving, vcid, start.offset)
            completed = await _completed(serving, vcid, start)
            if starts.sequenced(vcid) is start:
                starts.remember(vcid, completed)


def _is_far(serving: Serving, vcid: int, start: ChannelStart, offset: int) -> bool:
    """Return whether the fold shows that an offset lies beyond the start's position."""
    fold = serving.sequencer.fold
    slices = fold.archives.of(vcid).slices
    if slices:
        return offset >= slices[0].end_offset and start.position.seq < slices[0].end_seq
    return start.position.seq < fold.counted_from and offset >= first_counted_offset(fold, vcid)


async def _completed(serving: Serving, vcid: int, start: ChannelStart) -> ChannelStart:
    """Find the offset of a start that has only a seq, or the index of one inside a batch."""
    position = start.position
    offset = max(start.offset, await offset_at(serving, vcid, position))
    if offset == start.offset > 0:
        # The record has the seq of the batch that holds the offset, which may be inside it.
        end = serving.sequencer.acked_offset(vcid)
        async for batch in OffsetReader(serving, vcid, offset, min(end, offset + 1)).batches():
            if batch.offset < offset:
                position = max(position, batch.position_at(offset))
    return ChannelStart(position=position, offset=offset, removed_end=position)


async def check_counted(serving: Serving, vcid: int, offset: int) -> None:
    """Raise Refused (LATER) if finding an offset would take a scan of the whole old log [C34]."""
    if is_uncounted(serving.sequencer.fold, vcid, offset) and not await serving.index.knows_older():
        text = "the messages from before feature level 2 are being counted: try again"
        raise Refused(Refusal(kind=ErrorCode.LATER, message=text))


async def trim(serving: Serving, vcid: int, before: int, check: Check) -> None:
    """Remove the messages below a seq, and return when that is durable."""
    if before > serving.sequencer.acked:
        await serving.settled()
    try:
        record = await _record_at(serving, vcid, Position(before))
    except StaleMetadata:
        raise
    except Corrupt:
        # A trim is the way to give up damaged messages, so it must work without reading them.
        record = Trim(before=before)
    await check(record)
    serving.starts.move(vcid, record)
    await serving.settled()


async def delete_below(serving: Serving, vcid: int, offset: int, check: Check | None = None) -> int:
    """Remove the messages below an acknowledged offset, and return the durable first offset.

    Without a check it passes all holders, as a forced trim does.
    """
    if offset > serving.starts.sequenced(vcid).offset:
        await check_counted(serving, vcid, offset)
        position = await position_at(serving, vcid, offset)
        record = await _cut_at(serving, vcid, position, offset)
        if check is not None:
            await check(record)
        serving.starts.move(vcid, record)
    return (await exact_start(serving, vcid)).offset


async def _record_at(serving: Serving, vcid: int, position: Position) -> Trim | Cut:
    fold = serving.sequencer.fold
    if fold.counted_from < 0 or fold.archives.of(vcid).end_seq <= position.seq < fold.counted_from:
        return Trim(before=position.seq)
    return await _cut_at(serving, vcid, position, await offset_at(serving, vcid, position))


async def _cut_at(serving: Serving, vcid: int, position: Position, offset: int) -> ExactCut:
    """Return the record for a position and an offset that divide the messages alike."""
    fold, start = serving.sequencer.fold, serving.starts.sequenced(vcid)
    first, known = start.offset, start.removed_end
    if is_uncounted(fold, vcid, first):
        first = first_counted_offset(fold, vcid)
        known = max(known, min(position, Position(fold.counted_from)))
    end = position
    with suppress(Corrupt):
        last = await last_between(serving, vcid, first, offset)
        if last is not None:
            end = last.after()
        elif start.is_exact or first > start.offset:
            # Another record may have removed the last message during the search.
            end = max(known, serving.starts.sequenced(vcid).removed_end)
    return ExactCut(before=position.seq, offset=offset, removed_end=(end.seq, end.index))


async def apply_age(serving: Serving, vcid: int) -> None:
    """Move the start past the messages that are too old, unless something holds them [C123].

    The record may still be in flight on return.
    """
    fold = serving.sequencer.fold
    age_s, _ = limits_of(fold, vcid)
    if age_s is None:
        return
    cutoff = serving.ages.cutoff(age_s)
    aged = Expiry(tick=cutoff.tick)
    if not may_expire(fold, vcid, aged) or not await serving.ages.is_valid(vcid):
        return
    await load_holds(serving, vcid)
    now_us = cutoff.tick + age_s * 1_000_000
    expiry = held(serving, vcid, aged, now_us)
    if cutoff.applied.get(vcid) == expiry or not may_expire(fold, vcid, expiry):
        return
    position = await _first_kept(serving, vcid, expiry, cutoff)
    record = await _record_at(serving, vcid, position)
    # The age or the holds may have changed during the search.
    is_held = held(serving, vcid, aged, now_us).stops(record, expiry)
    if is_held or limits_of(fold, vcid)[0] != age_s:
        return
    try:
        if removes_messages(serving, vcid, record):
            serving.starts.move(vcid, record)
        cutoff.applied[vcid] = expiry
    except Refused as error:
        # A channel on a full disk must stay readable, so its messages expire later.
        if error.refusal.kind is not ErrorCode.LATER:
            raise


def removes_messages(serving: Serving, vcid: int, record: Trim | Cut) -> bool:
    """Return False if the fold shows that a record would remove no message. Raises: Refused."""
    fold = serving.sequencer.fold
    channel = channel_in(fold, vcid)
    if isinstance(record, Cut):
        return record.offset > fold.offsets[vcid].start
    return record.before > channel.seq + 1


def held(serving: Serving, vcid: int, expiry: Expiry, now_us: int) -> Expiry:
    """Limit ``expiry`` by what holds the channel's messages now. The holds must be loaded."""
    tick = min(expiry.tick, serving.isolation.held_tick(vcid, now_us))
    limit = limit_for(serving, vcid, Removal.RETENTION)
    return with_holds(structs.replace(expiry, tick=tick), limit)


async def _first_kept(serving: Serving, vcid: int, expiry: Expiry, cutoff: Cutoff) -> Position:
    """Return the position of the first message that ``expiry`` does not cover."""
    shared = cutoff if expiry.tick == cutoff.tick else Cutoff(expiry.tick)
    aged = Position(await seq_at_cutoff(serving, vcid, shared))
    needed = min(aged, Position(expiry.held_seq, expiry.held_index))
    if needed < aged:
        needed = await position_at(serving, vcid, await offset_at(serving, vcid, needed))
    if expiry.held_offset < serving.sequencer.acked_offset(vcid):
        needed = min(needed, await position_at(serving, vcid, expiry.held_offset))
    return min(aged, needed)


async def seq_at_cutoff(serving: Serving, vcid: int, cutoff: Cutoff) -> int:
    """Return ``channel_seq_at`` for a cutoff, whose channels share one search of the log."""
    return await channel_seq_at(serving, vcid, cutoff.tick, partial(_shared_search, cutoff))


async def _shared_search(cutoff: Cutoff, serving: Serving, tick: int) -> int:
    async with cutoff.searching:
        if cutoff.seq is None:
            cutoff.seq = await seq_at(serving, tick)
        return cutoff.seq
