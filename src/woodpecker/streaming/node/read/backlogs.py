"""Measures how far the nodes of replicas are behind in a partition."""

from contextlib import suppress
from weakref import WeakKeyDictionary

from woodpecker.errors import OutOfRange
from woodpecker.streaming.codec.slices import Entry
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.locating import offset_at
from woodpecker.streaming.node.read.offset_reader import OffsetReader
from woodpecker.streaming.node.read.starts import channel_of
from woodpecker.streaming.requests.replicas import Backlog, Backlogs, MeasureBacklog

OLD_MS = 60_000  # the positions of running nodes are younger, and are asked for only once
MOST_REMEMBERED = 10_000  # by one leader

# The offset and tick of the first message after each old position. Monitoring keeps asking for the
# lag of stopped replicas, which must not cost a read from the store each time.
_FIRSTS = WeakKeyDictionary[PchannelLeader, dict[tuple[int, int, int], tuple[int, int]]]()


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
    firsts, key = _FIRSTS.setdefault(leader, {}), (vcid, position.seq, position.index)
    if (known := firsts.pop(key, None)) and known[0] >= first:
        firsts[key] = offset, tick = known
        return Backlog(messages=end - offset, age_ms=_age_ms(leader, tick))
    with suppress(OutOfRange):
        first = max(first, await offset_at(leader, vcid, position))
    async for batch in OffsetReader(leader, vcid, first, end, committed=True).batches():
        tick = batch.source.tick if isinstance(batch.source, Entry) else batch.source.meta.tick
        offset, age_ms = max(first, batch.offset), _age_ms(leader, tick)
        if age_ms >= OLD_MS:
            firsts[key] = offset, tick
            if len(firsts) > MOST_REMEMBERED:
                del firsts[next(iter(firsts))]
        return Backlog(messages=end - offset, age_ms=age_ms)
    return Backlog()


def _age_ms(leader: PchannelLeader, tick: int) -> int:
    return max(0, leader.runtime.now_us() - tick) // 1000
