"""Gives read points, and the sizes that come with them.

A read point is the acknowledged end of the log. It is returned only after a proof of ownership that
began after the request arrived [C30], because a replaced leader does not know what its successor
has acknowledged. One proof covers all partitions of a log.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool, together
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.archive.expiry import occupied_bytes
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.journal_proofs import prove_read_point
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.starting import invalid
from woodpecker.streaming.node.read.counts import count_messages
from woodpecker.streaming.node.read.starts import channel_of, stable_position
from woodpecker.streaming.requests import GetReadPoint, GetReadPoints, ReadPoint, ReadPoints
from woodpecker.streaming.requests.partitions import MOST_READ_POINTS

COUNTED_AT_ONCE = 16


async def read_point(leader: PchannelLeader, request: GetReadPoint) -> ReadPoint:
    """Return the acknowledged end, after proving that no other leader has acknowledged more.

    Raises: Refused (MOVED, GONE, UNAVAILABLE).
    """
    point = await _unproven(leader, request)
    await prove_read_point(leader)
    return point


async def read_points(
    leader_of: Callable[[str], PchannelLeader], request: GetReadPoints
) -> ReadPoints:
    """Return the read points that this node can give. Raises: Refused (INVALID): too many."""
    if (count := len(request.partitions)) > MOST_READ_POINTS:
        raise invalid(f"{count:,} read points are too many: ask for {MOST_READ_POINTS} at a time")
    by_log: dict[str, list[GetReadPoint]] = {}
    for asked in request.partitions:
        by_log.setdefault(asked.pchannel, []).append(asked)
    points: dict[int, ReadPoint] = {}

    async def add(pchannel: str) -> None:
        with suppress(Refused, WoodpeckerError):
            points.update(await _of_log(leader_of(pchannel), by_log[pchannel]))

    await together(add, list(by_log))
    return ReadPoints(points=points)


async def _of_log(leader: PchannelLeader, requests: Sequence[GetReadPoint]) -> dict[int, ReadPoint]:
    authorizer, points = ChannelAuthorizer(leader.context.authorizer), {}

    async def add(request: GetReadPoint) -> None:
        with suppress(Refused):
            await authorizer.look_up(leader.context.catalog, leader.sequencer.fold, request.vcid)
            authorizer.check(request, leader.sequencer.fold)
            points[request.vcid] = await _unproven(leader, request)

    # Counts may wait for the store. Without them, a task for each would only cost time.
    await in_pool(add, requests, COUNTED_AT_ONCE if requests[0].with_counts else 1)
    if points:
        await prove_read_point(leader)
    return points


def _erased_end(leader: PchannelLeader, vcid: int) -> Position | None:
    """Return below where no tombstone has an older value left in any partition [C883, C1426]."""
    fold = leader.sequencer.fold
    if not (cuts := fold.growths.of(vcid)) or not fold.policies.of(vcid).compact:
        return None
    archive, erasure = fold.archives.of(vcid), leader.archive.erasures.get(vcid)
    offset = max(cuts[0].offset, 0 if erasure is None else erasure.cleared_to)
    count = archive.at_offset(min(offset, archive.clean_offset))
    return Position(archive.slices[count - 1].end_seq if count else 0)


async def _unproven(leader: PchannelLeader, request: GetReadPoint) -> ReadPoint:
    vcid = request.vcid
    counts = None
    if request.with_counts:
        counts = await count_messages(leader, vcid, skips_recent=request.skips_recent)
    if is_finished := vcid in leader.sequencer.fold.finished:
        # The record may still be on its way [C6].
        await leader.settled()
    channel = await channel_of(leader, vcid)
    position = leader.position
    stable = await stable_position(leader, vcid)
    read_bytes, own_bytes = leader.runs.used_bytes.get(vcid, (0, 0))
    # Slices hold nothing but the channel's own messages.
    sliced = leader.slices.read_bytes[vcid]
    fold = leader.sequencer.fold
    archive = fold.archives.of(vcid)
    clean = archive.at_offset(archive.clean_offset)
    return ReadPoint(
        position=position,
        read_bytes=read_bytes + sliced,
        own_bytes=own_bytes + sliced,
        stable=stable,
        stored_bytes=occupied_bytes(fold, vcid, earliest=leader.earliest),
        archived_bytes=archive.content_bytes,
        created_tick=channel.tick,
        last_message_ms=fold.last_message_ms(vcid),
        tombstones_end=Position(*archive.tombstones_end) if any(archive.tombstones_end) else None,
        clean_end=Position(archive.slices[clean - 1].end_seq) if clean else None,
        erased_end=_erased_end(leader, vcid),
        originals=leader.history.originals_of(vcid),
        cuts=[cut for cut in fold.growths.of(vcid) if cut.seq < position.seq],
        counts=counts,
        is_finished=is_finished,
    )
