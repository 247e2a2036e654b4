"""Translates between the offsets, positions and times of a channel's messages.

Every function may raise Refused and the errors of the store.
"""

from bisect import bisect_left
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import KAFKA, PLAIN, Entry
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.offset_reader import NumberedBatch, OffsetReader, log_floor
from woodpecker.streaming.node.serving import Serving
from woodpecker.streaming.unpacking import Unpacker

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


async def offset_at(serving: Serving, vcid: int, position: Position) -> int:
    """Return an offset that divides the messages as an acknowledged position does.

    In a gap of the archive it is the lowest such offset, because a Kafka consumer may stand there.
    """
    sequencer, archive = serving.sequencer, serving.sequencer.fold.archives.of(vcid)
    if position.seq < archive.end_seq:
        block = await serving.slices.block(vcid, Wanted(seq=position.seq))
        offset = block.offset_before
        for entry in block.entries[:1]:
            if position > Position(entry.seq):
                offset = NumberedBatch(entry.offset, entry.end_offset, entry).offset_at(position)
        return max(offset, serving.starts.sequenced(vcid).offset)
    # The index gives the marks on both sides, so that only the log between them is read.
    tail = sequencer.acked, sequencer.acked_offset(vcid)
    _, end = await serving.index.offset_from(vcid, position.seq + (position.index > 0), tail)
    seq, first = await serving.index.start_of_offset(vcid, end - 1)
    if not 0 < seq <= position.seq:
        seq = first = 0
        if position.seq > max(log_floor(serving, vcid), sequencer.fold.counted_from):
            with suppress(OutOfRange):
                seq = max(await low_at(serving, position.seq), sequencer.fold.counted_from)
    reader = OffsetReader(
        serving, vcid, max(first, archive.end_offset), end, scan_start=(seq, first)
    )
    async for batch in reader.batches():
        if (offset := batch.offset_at(position)) < batch.end:
            return offset
    return end


async def position_at(serving: Serving, vcid: int, offset: int) -> Position:
    """Return the position of the first message from an offset on, or else of the log's end."""
    seq, end = serving.sequencer.acked, serving.sequencer.acked_offset(vcid)
    async for batch in OffsetReader(serving, vcid, offset, end).batches():
        return batch.position_at(max(offset, batch.offset))
    return Position(seq)


async def last_between(serving: Serving, vcid: int, first: int, end: int) -> Position | None:
    """Return the position of the last message in a range of offsets that was not aborted."""
    last, step, budget = None, 2, WorkBudget(serving.listeners.scheduler)
    # A channel can only be read forwards, so this takes ever longer steps back over a gap.
    while last is None and first < end:
        begin = max(first, end - step)
        async for batch in OffsetReader(serving, vcid, begin, end, committed=True).batches():
            if (offset := await _last_below(batch, end, budget)) is not None:
                last = batch.position_at(offset)
        end, step = begin, step * 8
    return last


async def _last_below(batch: NumberedBatch, end: int, budget: WorkBudget) -> int | None:
    source, bound = batch.source, end - batch.offset
    if batch.end <= end:
        return batch.end - 1
    if not isinstance(source, Entry) and source.has_gaps:
        indexes = await _indexes_near(source.messages.payloads[0], bound - 1, budget)
    elif not isinstance(source, Entry) or source.messages == source.span:
        return end - 1
    elif source.kind == KAFKA:
        indexes = await _indexes_near(source.payloads[0], bound - 1, budget)
    else:
        indexes = source.indexes or range(source.messages)
    return max((batch.offset + index for index in indexes if index < bound), default=None)


async def _indexes_near(batch: bytes, index: int, budget: WorkBudget) -> Sequence[int]:
    """Return the indexes of the last part of a Kafka batch that begins at or before ``index``."""
    unpacker = Unpacker(batch)
    for work in unpacker.opening:
        await budget.spend(work)
    return unpacker.messages(unpacker.parts_from(index)[0])[1]


async def seq_at(serving: Serving, tick: int) -> int:
    """Return the seq of the log's first entry at or after ``tick``, or the tail if there is none.

    The tail is taken at the call. What is acknowledged during the search counts as later [C30].
    """
    acked = serving.sequencer.acked
    if tick > serving.sequencer.ticks.acked:
        return acked
    try:
        when = _EPOCH + timedelta(microseconds=max(tick, 0))
    except OverflowError:
        return acked
    async with serving.lineage.read_batches(when, acked) as batches:
        async for batch in batches:
            # The batch may begin before the tick if the log's readers lag behind.
            at = bisect_left(batch.timestamps_us, tick)
            if at < len(batch):
                return batch.first_seq + at
    return acked


async def channel_seq_at(
    serving: Serving,
    vcid: int,
    tick: int,
    search: Callable[[Serving, int], Awaitable[int]] = seq_at,
) -> int:
    """Return a seq from which a channel delivers exactly the messages at or after ``tick``.

    Args:
        search: finds the tick in the log.
    """
    archives, wanted = serving.sequencer.fold.archives, Wanted(tick=tick)
    while True:
        archive = archives.of(vcid)
        number = wanted.first_in(archive.slices)
        if number < len(archive.slices):
            if wanted.is_at_start_of(archive.slices[number]):
                return archive.slices[number].first_seq
            for entry in (await serving.slices.block(vcid, wanted)).entries[:1]:
                return entry.seq + (max(0, tick - entry.tick) if entry.kind == PLAIN else 0)
            continue
        known = serving.earliest
        try:
            seq = await search(serving, tick)
        except OutOfRange as error:
            serving.trimmed(-1, error)
            if serving.earliest == known:
                raise
            continue
        # Otherwise the search may have missed messages that have left the log meanwhile.
        if archives.of(vcid).end_seq == archive.end_seq:
            return max(seq, archive.end_seq)


async def low_at(serving: Serving, seq: int) -> int:
    """Return ``low`` of the batch that contains ``seq``. Raises: OutOfRange, Corrupt and others."""
    if seq >= serving.sequencer.acked:
        return serving.sequencer.low
    return (await serving.runs.at(seq, serving.sequencer.acked)).holding(seq).meta.column.low
