"""Carries out the removals that holders stop or refuse, and reports who holds back the most.

``core/removal.py`` has the rules. Every function may raise Refused and the errors of the store.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from msgspec import structs

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, WoodpeckerError
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.core.archive.expiry import backlog_bytes, held_bytes, removed_end_of
from woodpecker.streaming.core.batch_meta import Cut, Trim
from woodpecker.streaming.core.read.start import channel_in
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.removal import (
    EFFECTS,
    NOT_HELD,
    Effect,
    HolderKind,
    Limit,
    MessageHold,
    Removal,
    UnfinishedRemoval,
    refusal_text,
)
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.frames import RetentionHolder
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.queues.letters import source_of
from woodpecker.streaming.node.queues.queue import Queue
from woodpecker.streaming.node.read.locating import offset_at, position_at
from woodpecker.streaming.node.read.message_holds import limit_for, load_holds
from woodpecker.streaming.node.read.moving_starts import delete_below, removes_messages, trim
from woodpecker.streaming.node.subscriptions.requests import list_cursors
from woodpecker.streaming.requests import CursorList, ListCursors
from woodpecker.streaming.requests.holds import OtherHold

UNKNOWN_GROUPS = "(unknown)"
HOLDERS_A_TURN = 100
RESUMED_AT_ONCE = 64
SKIPPING_S = 5.0  # a trim must also work while reads or the queues' records are held up
# A replica that saves keeps some uncompacted messages too, which is worth no finding.
ABANDONED_US = 24 * 3_600_000_000


# --- removing ---


async def check_holds(
    leader: PchannelLeader,
    vcid: int,
    removal: Removal,
    record: Trim | Cut,
    groups: Sequence[MessageHold] | None = None,
) -> None:
    """Raise Refused (CONDITION) if a record would go further than its kind of removal may.

    The verdict is valid until the caller next waits.

    Args:
        groups: the holds of Kafka's groups, if the caller has just asked for them.
    """
    if not removes_messages(leader, vcid, record):
        return
    # A record without an offset may remove any message.
    end = record.offset if isinstance(record, Cut) else leader.sequencer.acked_offset(vcid)
    await _skip_empty_offsets(leader, vcid, removal, end)
    if set(EFFECTS[removal].values()) == {Effect.ASKS}:
        return
    if groups is None:
        groups = await _group_holds(leader, vcid, removal)
    await load_holds(leader, vcid)
    limit, removed_end = limit_for(leader, vcid, removal, groups), removed_end_of(record)
    if limit.keeps(removed_end, end) and removes_messages(leader, vcid, record):
        name = channel_in(leader.sequencer.fold, vcid).name
        channel = await leader.context.catalog.counted_under(vcid, name)
        text = refusal_text(limit.needing(removed_end, end)[0], channel)
        raise Refused(Refusal(kind=ErrorCode.CONDITION, message=text))


async def remove_unheld(leader: PchannelLeader, vcid: int, wanted: UnfinishedRemoval) -> None:
    """Remove what a replica or a mirror's source has given up, as far as nobody else needs it.

    ``resume_removals`` takes care of the rest.
    """
    unfinished = leader.starts.unfinished
    unfinished[vcid] = wanted
    try:
        if isinstance(wanted.end, Position):
            rest = await _trim_for_replica(leader, vcid, wanted, wanted.end)
        else:
            rest = None if await _cut_mirror(leader, vcid, wanted.end) else wanted
    except Refused as error:
        # Somebody has begun to need these messages meanwhile.
        if error.refusal.kind is not ErrorCode.CONDITION:
            raise
        return
    if unfinished.get(vcid) is wanted:
        if rest is None:
            del unfinished[vcid]
        else:
            unfinished[vcid] = structs.replace(rest, is_held=True)


async def follow_source(leader: PchannelLeader, vcid: int, start: int) -> None:
    """Move a mirror's start towards that of its source, as ``remove_unheld`` does."""
    earlier = leader.starts.unfinished.get(vcid)
    if earlier is not None and earlier.is_held and earlier.removal is Removal.MIRROR:
        # Finding the holder's offset needs reads, which must not slow every copy.
        if earlier.end != start:
            leader.starts.unfinished[vcid] = structs.replace(earlier, end=start)
    else:
        await remove_unheld(leader, vcid, UnfinishedRemoval(Removal.MIRROR, start))


async def resume_removals(leader: PchannelLeader) -> None:
    """Continue the removals that holders have stopped, who may have moved on or been deleted."""

    async def resume(vcid: int) -> None:
        with suppress(Refused, WoodpeckerError):
            if (wanted := leader.starts.unfinished.get(vcid)) is not None:
                await remove_unheld(leader, vcid, wanted)

    fold, unfinished = leader.sequencer.fold, leader.starts.unfinished
    for vcid in [vcid for vcid in unfinished if vcid not in fold.vchannels]:
        del unfinished[vcid]
    await in_pool(resume, list(unfinished), RESUMED_AT_ONCE)


async def _trim_for_replica(
    leader: PchannelLeader, vcid: int, wanted: UnfinishedRemoval, own: Position
) -> UnfinishedRemoval | None:
    """Trim towards a replica's hold, and return what is left to do."""
    removal = Removal.REPLICA_TRIM
    if own <= leader.starts.sequenced(vcid).position:
        return None
    groups = await _group_holds(leader, vcid, removal)
    await load_holds(leader, vcid)
    limit = limit_for(leader, vcid, removal, groups)
    end = await _first_needed(leader, vcid, min(own, Position(*limit.position)), limit.offset)

    async def check(record: Trim | Cut) -> None:
        await check_holds(leader, vcid, removal, record, groups)
        # The replica may have been deleted, or have stopped trimming.
        if vcid not in leader.starts.unfinished:
            raise _no_longer_wanted()

    if end.seq > channel_in(leader.sequencer.fold, vcid).trim_before:
        await trim(leader, vcid, end.seq, check)
    return structs.replace(wanted, groups=tuple(groups)) if end < own else None


async def _cut_mirror(leader: PchannelLeader, vcid: int, start: int) -> bool:
    """Remove what a mirror's source has removed [C194], and return whether that is done."""
    if vcid not in leader.sequencer.fold.mirrors:
        return True
    removal, offset = Removal.MIRROR, start
    await _skip_empty_offsets(leader, vcid, removal, offset)
    await load_holds(leader, vcid)
    limit = limit_for(leader, vcid, removal)
    if limit.holds:
        held = min(Position(*limit.position), Position(leader.sequencer.acked))
        needed = await _first_needed(leader, vcid, held, limit.offset)
        # It may stand before a gap, which holds nothing.
        if needed < await position_at(leader, vcid, offset):
            offset = await offset_at(leader, vcid, needed)

    async def check(record: Trim | Cut) -> None:
        await check_holds(leader, vcid, removal, record)
        if vcid not in leader.sequencer.fold.mirrors:
            raise _no_longer_wanted()

    await delete_below(leader, vcid, offset, check)
    return offset == start


def _no_longer_wanted() -> Refused:
    return Refused(Refusal(kind=ErrorCode.CONDITION, message="nobody asks for this removal now"))


async def _first_needed(
    leader: PchannelLeader, vcid: int, position: Position, offset: int
) -> Position:
    """Return the position of the first message from either of these bounds on."""
    start = leader.starts.sequenced(vcid)
    if position <= start.position or position.index or vcid in leader.sequencer.fold.mirrors:
        # It may lie behind the last message of its batch, which can then go too.
        at = await offset_at(leader, vcid, max(position, start.position))
        position = await position_at(leader, vcid, at)
    if offset < leader.sequencer.acked_offset(vcid):
        position = min(position, await position_at(leader, vcid, max(offset, start.offset)))
    return position


async def _skip_empty_offsets(
    leader: PchannelLeader, vcid: int, removal: Removal, end: int
) -> None:
    """Offsets without a job must neither refuse a record nor stop a queue afterwards [C1033]."""
    with suppress(TimeoutError):
        async with asyncio.timeout(SKIPPING_S):
            for hold in limit_for(leader, vcid, removal).needing((0, 0), end):
                if (queue := leader.queues.find(vcid, hold.name)) is not None:
                    with suppress(Refused):
                        await _skip_empty(leader, queue, end)


async def _skip_empty(leader: PchannelLeader, queue: Queue, end: int) -> None:
    """Durably finish the unread offsets below ``end`` that precede a queue's next message."""
    state, oldest = queue.state, leader.isolation.oldest_open(queue.vcid)
    end = end if oldest is None else min(end, oldest.offset)
    while (unread := state.unread.rows[0])[0] < end and not queue.is_overtaken:
        first = unread[0]
        handouts, reached = await queue.read(first, min(unread[1], end))
        # A reset or another trim may have come during the read.
        if state is not queue.state or queue.is_overtaken or reached <= first:
            break
        if (empty_end := handouts[0].first if handouts else reached) > first:
            state.skip(first, empty_end)
        if handouts:
            break
    await queue.durable()


# --- the holders that only a request finds ---


async def list_cursors_and_holds(leader: PchannelLeader, request: ListCursors) -> CursorList:
    """List the subscriptions, and for the preview of a trim all else that its caller may see."""
    if not request.vcid or request.removal not in (Removal.TRIM, Removal.FORCED_TRIM):
        return await list_cursors(leader, request)
    fold, caller = leader.sequencer.fold, ChannelAuthorizer(leader.context.authorizer)
    others = [
        OtherHold(label=hold.label, position=hold.position)
        for hold in await _other_holds(leader, request.vcid, Removal(request.removal))
        if hold.kind is not HolderKind.GROUP
        or hold.name == UNKNOWN_GROUPS
        or caller.sees_subscription(fold, request.vcid, hold.name)
    ]
    return replace(await list_cursors(leader, request), others=others)


async def _other_holds(leader: PchannelLeader, vcid: int, removal: Removal) -> list[MessageHold]:
    """Return the holds of Kafka's groups and of a backup, by position."""
    try:
        groups = await _group_holds(leader, vcid, removal)
    except Refused, WoodpeckerError:
        if EFFECTS[removal][HolderKind.GROUP] is not Effect.ASKS:
            raise
        # A forced trim may be what brings the other logs back.
        start = leader.starts.sequenced(vcid).position
        groups = [MessageHold(HolderKind.GROUP, UNKNOWN_GROUPS, start)]
    await load_holds(leader, vcid)
    holds = limit_for(leader, vcid, removal).holds
    backups = [await _placed(leader, vcid, one) for one in holds if one.kind is HolderKind.BACKUP]
    return groups + backups


async def _group_holds(leader: PchannelLeader, vcid: int, removal: Removal) -> list[MessageHold]:
    """Return the groups that a removal heeds, each at the first message that it has yet to read."""
    if EFFECTS[removal][HolderKind.GROUP] is Effect.PASSES:
        return []
    found = await leader.context.groups_in(vcid, channel_in(leader.sequencer.fold, vcid).name)
    return [await _placed(leader, vcid, hold) for hold in found]


async def _placed(leader: PchannelLeader, vcid: int, hold: MessageHold) -> MessageHold:
    """Turn an offset into a position, so that a transaction's marker after it holds nothing."""
    start = leader.starts.sequenced(vcid)
    try:
        position = await position_at(leader, vcid, max(hold.offset, start.offset))
    except StaleMetadata:
        raise
    except Corrupt:
        position = start.position
    return MessageHold(hold.kind, hold.name, position)


# --- reporting ---


async def find_holders(leader: PchannelLeader) -> list[RetentionHolder]:
    """Return who keeps messages that would be removed, those with the most first [C1031].

    The subscriptions must be loaded.
    """
    fold, held = leader.sequencer.fold, Counter[tuple[str, HolderKind, str, Removal]]()
    keys = (*leader.subscriptions.all_positions(), *fold.queues, *fold.holds)
    work = 0
    for vcid in sorted({vcid for vcid, _ in keys}.union(leader.starts.unfinished)):
        largest: dict[tuple[HolderKind, str], tuple[int, Removal]] = {}
        for hold, removal, size_bytes in _kept_in(leader, vcid) if vcid in fold.offsets else ():
            work += 1
            if size_bytes > largest.get((hold.kind, hold.name), (0,))[0]:
                largest[hold.kind, hold.name] = size_bytes, removal
        for (kind, name), (size_bytes, removal) in largest.items():
            held[(await source_of(leader, vcid, name)).channel, kind, name, removal] += size_bytes
        if work >= HOLDERS_A_TURN:
            work = 0
            await leader.runtime.sleep_ms(0)
    return [
        RetentionHolder(
            channel=channel,
            subscription=MessageHold(kind, name).label,
            size_bytes=size_bytes,
            replica=name if kind is HolderKind.REPLICA else "",
            removal=removal,
        )
        for (channel, kind, name, removal), size_bytes in held.most_common()
    ]


def has_passed_replica(leader: PchannelLeader, vcid: int) -> bool:
    """Whether a partition has lost messages that a replica holds, so that none may be able to start."""
    fold = leader.sequencer.fold
    holds = fold.holds.of(vcid).values()
    return bool(holds) and leader.starts.durable(vcid).is_missed_from(min(holds))


def _kept_in(leader: PchannelLeader, vcid: int) -> Iterator[tuple[MessageHold, Removal, int]]:
    """Yield each hold with a removal that it stops, and the size of what that would remove."""
    fold, now_us = leader.sequencer.fold, leader.sequencer.age_clock_us
    backlog = partial(backlog_bytes, fold, vcid, earliest=leader.earliest)
    for hold in _lasting(limit_for(leader, vcid, Removal.RETENTION)):
        size_bytes = held_bytes(fold, vcid, _first(hold), earliest=leader.earliest, now_us=now_us)
        yield hold, Removal.RETENTION, size_bytes
    if (wanted := leader.starts.unfinished.get(vcid)) is not None:
        for hold in _lasting(limit_for(leader, vcid, wanted.removal, wanted.groups)):
            yield hold, wanted.removal, backlog(_first(hold)) - backlog(wanted.end)
    is_compacted, archive = fold.policies.of(vcid).compact, fold.archives.of(vcid)
    if not is_compacted and not leader.disk.room.is_tight:
        return
    for hold in limit_for(leader, vcid, Removal.OLD_VALUES).holds:
        if leader.disk.room.is_tight:
            # Only its record says whether it trims, so this is the most that a snapshot frees.
            yield hold, Removal.REPLICA_TRIM, backlog(hold.position)
        elif archive.at_seq(hold.position.seq) < archive.at_tick(now_us - ABANDONED_US):
            yield hold, Removal.OLD_VALUES, backlog(hold.position)


def _lasting(limit: Limit) -> list[MessageHold]:
    return [hold for hold in limit.holds if hold.kind is not HolderKind.BACKUP]


def _first(hold: MessageHold) -> Position | int:
    return hold.position if hold.offset == NOT_HELD else hold.offset
