"""Measures how far the nodes of replicas are behind in a partition."""

from contextlib import suppress

from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.node.read.starts import channel_of
from woodpecker.streaming.requests.replicas import Backlog, Backlogs, MeasureBacklog


async def measure_backlog(leader: PchannelLeader, request: MeasureBacklog) -> Backlogs:
    """Count by offsets, so that the cost does not grow with the lag. Raises: Refused."""
    await channel_of(leader, request.vcid)
    return Backlogs(backlogs=[await _from(leader, request.vcid, at) for at in request.positions])


async def _from(leader: PchannelLeader, vcid: int, position: Position) -> Backlog:
    sequencer = leader.sequencer
    marks = sequencer.fold.kept.get(vcid)
    # A node that has everything costs no read, however long the channel has been idle.
    if position.seq >= min(sequencer.acked, marks[-1][0] if marks else sequencer.acked):
        return Backlog()
    first, end = leader.starts.sequenced(vcid).offset, sequencer.acked_offset(vcid)
    with suppress(OutOfRange):
        first = max(first, await offset_at(leader, vcid, position))
    async for batch in OffsetReader(leader, vcid, first, end, committed=True).batches():
        tick = batch.source.tick if isinstance(batch.source, Entry) else batch.source.meta.tick
        age_ms = max(0, leader.runtime.now_us() - tick) // 1000
        return Backlog(messages=end - max(first, batch.offset), age_ms=age_ms)
    return Backlog()
