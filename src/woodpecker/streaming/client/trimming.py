"""Moving the beginning of a channel. Its neighbours in the same log keep what is theirs.

A subscription that has nothing left below the new beginning is moved there first, or it could not go on.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Conflict, Corrupt, Fenced, NotFound, OutOfRange
from woodpecker.streaming.client.connection.failures import ForeignPosition
from woodpecker.streaming.client.read.bounds import start_at
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
from woodpecker.streaming.core.removal import HolderKind, MessageHold, Removal, holder_of, limit_of
from woodpecker.streaming.core.values import ANYTHING, Position, Start, StartForm
from woodpecker.streaming.requests import CursorState
from woodpecker.streaming.requests.holds import ReplicaHold

BEGINNING = Start(form=StartForm.EARLIEST)
TRIES = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelTrim:
    """What ``Channel.trim`` removed, or would remove in a dry run.

    Attributes:
        position: The position of the first message that is kept, or the end of the channel. With
            several partitions, it is the position in the first one.
        messages: The number of removed messages. It includes messages that were past retention, but
            were still kept for a subscription.
        bytes: The size of their payloads.
        is_exact: False if counting ran out of time or met damage, so more may have been removed.
        held_by: The subscription or queue at which the trim stopped, if any. Other holders appear
            here and in ``behind`` as ``replica.NAME``, ``group NAME``, ``share group NAME`` and
            ``backup in progress``.
        behind: The holders that a forced trim has passed, with at most ten Kafka groups for each
            partition. Subscriptions get ``OutOfRange`` until they are reset.
        dry_run: Whether this was a dry run.
    """

    position: Position
    messages: int
    bytes: int
    is_exact: bool
    held_by: str | None
    behind: tuple[str, ...]
    dry_run: bool


def all_of(parts: Sequence[ChannelTrim]) -> ChannelTrim:
    """Of all partitions together."""
    names = dict.fromkeys(name for part in parts for name in part.behind)
    return replace(
        parts[0],
        messages=sum(part.messages for part in parts),
        bytes=sum(part.bytes for part in parts),
        is_exact=all(part.is_exact for part in parts),
        held_by=next((part.held_by for part in parts if part.held_by), None),
        behind=tuple(names),
    )


async def trim(
    standing: SubscriptionAdmin, start: Start, *, dry_run: bool, force: bool, count_for_s: float
) -> ChannelTrim:
    """Let the channel begin with the first message from ``start`` on. Raises: as ``SubscriptionAdmin``; OutOfRange."""
    once = partial(_trim, standing, start, dry_run=dry_run, force=force, count_for_s=count_for_s)
    for _ in range(TRIES - 1):
        # The leader refuses if a subscription was created or reset meanwhile [C1032].
        with suppress(Conflict):
            return await once()
    return await once()


async def _trim(
    standing: SubscriptionAdmin, start: Start, *, dry_run: bool, force: bool, count_for_s: float
) -> ChannelTrim:
    removal = Removal.FORCED_TRIM if force else Removal.TRIM
    listed = await standing.listed(removal)
    cursors = listed.cursors
    found = await _trim_position(standing, start)
    # A trim does not split a transaction or a Kafka batch.
    position = replace(found, index=0)
    behind = [
        cursor
        for cursor in cursors
        if cursor.done < position and await _has_left(standing, cursor, position)
    ]
    holds = [
        *(MessageHold(HolderKind.SUBSCRIPTION, state.cursor, state.done) for state in behind),
        *await _queue_holds(standing),
        *await _replica_holds(standing, listed.holds, position),
        *(holder_of(hold.label, hold.position) for hold in listed.others),
    ]
    limit, held_by = limit_of(removal, holds), None
    lagging = [hold.label for hold in limit.needing((position.seq, 0))]
    if limit.keeps((position.seq, 0), 0):
        held_by = lagging[0]
        position, behind, lagging = replace(limit.holds[0].position, index=0), [], []
    # A trim is the way to give up damaged messages [C576].
    gone = await standing.count(BEGINNING, position, ANYTHING, count_for_s, ends_at_damage=True)
    # An earlier trim may have left the start inside that batch, or beyond the holding subscription.
    kept = (
        max(position, await standing.first_from(BEGINNING)) if found.index or held_by else position
    )
    if not dry_run:
        for cursor in cursors:
            if cursor.done < position and cursor not in behind:
                await _move(standing, cursor, position)
        await standing.trim(position.seq, force=force)
    return ChannelTrim(
        position=kept,
        messages=gone.messages,
        bytes=gone.bytes,
        is_exact=gone.is_exact,
        held_by=held_by,
        behind=tuple(dict.fromkeys(lagging)),
        dry_run=dry_run,
    )


async def _queue_holds(standing: SubscriptionAdmin) -> list[MessageHold]:
    """Return the holds of the queues and share groups that have unfinished messages."""
    return [
        MessageHold(
            HolderKind.QUEUE if queue.holds_retention else HolderKind.SHARE_GROUP,
            state.name,
            state.position,
        )
        for state in await standing.shared()
        if (queue := state.queue) is not None
        and (queue.waiting or queue.running or queue.delayed or queue.rejected)
    ]


async def _replica_holds(
    standing: SubscriptionAdmin, holds: Sequence[ReplicaHold], position: Position
) -> list[MessageHold]:
    """Return the holds below ``position``, each at the first message that it keeps [C1140]."""
    return [
        MessageHold(HolderKind.REPLICA, hold.replica, await _first_held(standing, hold.position))
        for hold in holds
        if hold.position < position
    ]


async def _first_held(standing: SubscriptionAdmin, position: Position) -> Position:
    try:
        return await standing.first_from(start_at(position))
    except OutOfRange:
        return await standing.first_from(BEGINNING)
    except Corrupt:
        return position


async def _trim_position(standing: SubscriptionAdmin, start: Start) -> Position:
    try:
        return await standing.first_from(start)
    except ForeignPosition:
        raise
    except OutOfRange as error:
        if error.earliest is None or error.earliest < 0:  # beyond the end
            raise
        first = await standing.first_from(BEGINNING)
        # Unless a restore has cut the position off, everything before it is gone already.
        if first < Position(start.value, start.index):
            raise
        return first


async def _has_left(standing: SubscriptionAdmin, cursor: CursorState, position: Position) -> bool:
    """Whether a message between the two is still to come to it."""
    try:
        return await standing.has_between(cursor, position)
    except OutOfRange, Corrupt:
        return True


async def _move(standing: SubscriptionAdmin, cursor: CursorState, position: Position) -> None:
    try:
        await standing.commit(cursor, position)
    except Fenced, NotFound:  # taken over, or deleted, meanwhile: whoever did it sees to it
        return
