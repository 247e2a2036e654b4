"""Counts a partition's messages by its offsets, so that the cost does not grow with their number.

Only the two places where the count begins may have to be looked up in the log or in the archive.
"""

from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.moving_starts import apply_age, exact_start, seq_at_cutoff
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.node.read.starts import channel_of
from woodpecker.streaming.node.serving import Serving
from woodpecker.streaming.requests.partitions import RECENT_S, MessageCounts


async def count_messages(
    serving: Serving, vcid: int, *, skips_recent: bool = False
) -> MessageCounts | None:
    """Return None if the log has no offsets yet. Raises: Refused, and the errors of the store."""
    await channel_of(serving, vcid)
    fold = serving.sequencer.fold
    if vcid not in fold.offsets:
        return None
    await apply_age(serving, vcid)
    first = await _first_offset(serving, vcid)
    recent = None if skips_recent else await _first_recent(serving, vcid)
    await channel_of(serving, vcid)
    end = max(first, serving.sequencer.acked_offset(vcid))
    return MessageCounts(
        messages=fold.archives.of(vcid).messages_between(first, end),
        offsets=end - first,
        recent=0 if recent is None else max(0, end - max(first, recent)),
    )


async def _first_offset(serving: Serving, vcid: int) -> int:
    fold, first = serving.sequencer.fold, (await exact_start(serving, vcid)).offset
    if vcid not in fold.mirrors and vcid not in fold.promotions:
        return first
    # A mirror begins with a gap for all that its source had already removed.
    end = serving.sequencer.acked_offset(vcid)
    async for batch in OffsetReader(serving, vcid, first, end).batches():
        return max(first, batch.offset)
    return end


async def _first_recent(serving: Serving, vcid: int) -> int:
    channel, cutoff = await channel_of(serving, vcid), serving.ages.cutoff(RECENT_S)
    if channel.tick >= cutoff.tick:
        return 0
    fold = serving.sequencer.fold
    # Empty messages leave no mark, and Kafka's producers choose their own times, so both are needed.
    marks, newest_ms = fold.kept.get(vcid), fold.offsets[vcid].newest_ms
    if (not marks or marks[-1][1] < cutoff.tick) and newest_ms < cutoff.tick // 1000:
        return serving.sequencer.acked_offset(vcid)
    return await offset_at(serving, vcid, Position(await seq_at_cutoff(serving, vcid, cutoff)))
