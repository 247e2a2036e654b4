"""Finds where a partition's last messages begin, by its offsets and without reading them."""

from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.read.newest import offset_before
from woodpecker.streaming.core.read.start import is_uncounted
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.journal_proofs import prove_read_point
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.moving_starts import apply_age
from woodpecker.streaming.node.read.offset_reader import NumberedBatch, OffsetReader
from woodpecker.streaming.node.read.starts import channel_of, stable_position
from woodpecker.streaming.node.serving import Serving
from woodpecker.streaming.requests.newest import LastRange, LocateLast


async def locate_last(serving: PchannelLeader, request: LocateLast) -> LastRange:
    """Answer the request. Raises: Refused, and the errors of the store."""
    vcid, before = request.vcid, request.before
    if request.count < 1:
        text = f"count={request.count}: ask for at least one message"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    await channel_of(serving, vcid)
    await apply_age(serving, vcid)
    await channel_of(serving, vcid)
    is_counted = vcid in serving.sequencer.fold.offsets
    end, offset = serving.position, serving.sequencer.acked_offset(vcid) if is_counted else None
    stable = await stable_position(serving, vcid)
    if stable is not None and stable < end:
        end, offset = stable, None
    if before is not None and before <= end:
        end, offset = before, request.before_offset
    else:
        # A replaced leader's end lies before what its successor has acknowledged [C30].
        await prove_read_point(serving)
    await channel_of(serving, vcid)
    if not is_counted or end <= serving.starts.sequenced(vcid).position:
        return LastRange(end=end)
    if offset is None:
        offset = await offset_at(serving, vcid, end)
    return await _range_before(serving, request, end, offset)


async def _range_before(
    serving: Serving, request: LocateLast, end: Position, end_offset: int
) -> LastRange:
    vcid, fold = request.vcid, serving.sequencer.fold
    await channel_of(serving, vcid)
    end_offset = min(end_offset, serving.sequencer.acked_offset(vcid))
    first = offset_before(fold.archives.of(vcid), end_offset, request.count)
    if first <= serving.starts.sequenced(vcid).offset or (
        is_uncounted(fold, vcid, first) and not await serving.index.knows_older()
    ):
        return LastRange(end=end)
    batch = await _first_batch(serving, vcid, first, end_offset)
    if batch is None:
        return LastRange(end=end, start=end, start_offset=first, older_tick=fold.last_tick)
    source, at = batch.source, batch.position_at(max(first, batch.offset))
    if isinstance(source, Entry):
        low, tick = source.low, source.last_tick
    else:
        low, tick = source.meta.column.low, source.meta.last_tick
    # With its ``low``, a consumer starts in the tail buffer without a look at the log.
    start = min(end, Position(at.seq, at.index, low=low, term=serving.term))
    return LastRange(end=end, start=start, start_offset=first, older_tick=tick)


async def _first_batch(serving: Serving, vcid: int, first: int, end: int) -> NumberedBatch | None:
    reader = OffsetReader(serving, vcid, first, end)
    # The index alone would have up to a megabyte scanned.
    found = next(serving.tail.from_offset(vcid, first), None)
    if found and (slot := serving.tail.read(found[0])) and slot.meta is not None:
        reader.scan_start = slot.meta.seq, found[2]
    while reader.next < end:
        if batches := await reader.read(max_bytes=1):
            return batches[0]
        await serving.runtime.sleep_ms(0)
    return None
