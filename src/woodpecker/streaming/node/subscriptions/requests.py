"""Answers the requests that open, commit, list and delete ordinary subscriptions.

``core/subscriptions/cursors.py`` has the rules. Every function may raise Refused or WoodpeckerError.
"""

from contextlib import nullcontext
from dataclasses import replace
from functools import partial

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.channel_snapshots import logs_in
from woodpecker.log.rules.ids import check_name
from woodpecker.streaming import requests
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.queues.redrive_cursors import is_redrive_cursor
from woodpecker.streaming.core.read.start import channel_in, out_of_range
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.subscriptions.cursors import (
    CursorRecord,
    attached,
    committed,
    is_idle_move,
)
from woodpecker.streaming.core.subscriptions.records import Key
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.channel_authorizer import ChannelAuthorizer
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.read.starts import begin_of, channel_of
from woodpecker.streaming.node.serving import Serving
from woodpecker.streaming.node.subscriptions.base import Decide
from woodpecker.streaming.requests.holds import ReplicaHold


async def open_cursor(
    serving: PchannelLeader, request: requests.OpenCursor
) -> requests.CursorState:
    """Return a subscription's state. With ``attach``, create it if needed and become its holder."""
    await channel_of(serving, request.vcid)
    key, subscriptions = _key_of(request), serving.subscriptions
    if request.attach and logs_in(request.cursor):
        # A consumer's acknowledgements would release what the snapshots need [C1151].
        text = f"{request.cursor!r} keeps messages for a replica's snapshots: use another name"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    store = await subscriptions.store()
    if not (request.attach or request.create):
        return _answer(serving, key, await store.find(key) or _not_found(serving, key))
    if await store.has(key):
        return await _change(serving, request, partial(_opened, serving, request, None))
    async with subscriptions.name_lock(key):
        start = await _start_of(serving, request)
        with subscriptions.positions.placing(request.vcid, start):
            return await _change(serving, request, partial(_opened, serving, request, start))


async def _change(
    serving: PchannelLeader, request: requests.OpenCursor | requests.CommitCursor, decide: Decide
) -> requests.CursorState:
    """Change a subscription, which its first user comes to own."""
    key, caller = _key_of(request), ChannelAuthorizer(serving.context.authorizer)
    action, owner = Action.USE_SUBSCRIPTION, caller.as_owner
    if isinstance(request, requests.CommitCursor):
        if request.reset:
            action, owner = Action.RESET_SUBSCRIPTION, ""
    elif caller.is_member and request.is_inherited:
        owner = request.owner

    def guarded(found: CursorRecord | None) -> CursorRecord | Refusal:
        # Another user may have created it while this request waited.
        return caller.subscription_problem(action, serving.sequencer.fold, *key) or decide(found)

    store = await serving.subscriptions.store()
    if is_redrive_cursor(request.cursor):
        # It has no owner, and the caller was checked against its queue [C1602].
        is_new = not await store.has(key)
        return replace(_answer(serving, key, await store.change(key, decide)), is_new=is_new)
    return _answer(serving, key, await store.change(key, guarded, owner))


async def _start_of(serving: Serving, request: requests.OpenCursor) -> Position:
    """Return where a new subscription begins. The channel's start has not passed it meanwhile."""
    while True:
        before = (await channel_of(serving, request.vcid)).trim_before
        start = (await begin_of(serving, request.vcid, request.start)).position
        after = (await channel_of(serving, request.vcid)).trim_before
        if after == before or start.seq >= after:
            return start


def _opened(
    serving: Serving,
    request: requests.OpenCursor,
    start: Position | None,
    found: CursorRecord | None,
) -> CursorRecord | Refusal:
    fold = serving.sequencer.fold
    if (request.vcid, request.cursor) in fold.queues:
        text = (
            f"{request.cursor!r} is a shared subscription of this channel: "
            "subscribe with shared=True (--shared), or use another name"
        )
        return Refusal(kind=ErrorCode.INVALID, message=text)
    if found is not None:
        start = found.done
    if start is None:
        text = f"subscription {request.cursor!r} was deleted while it was being opened; try again"
        return Refusal(kind=ErrorCode.LATER, message=text)
    if not request.attach:
        return found or CursorRecord(done=start, where=request.where)
    return attached(
        found,
        start=start,
        holder=request.holder,
        nonce=request.nonce,
        where=request.where,
        deleted_generation=fold.subscriptions.deleted_generation,
    )


async def commit_cursor(
    serving: PchannelLeader, request: requests.CommitCursor
) -> requests.CursorState:
    """Store a subscription's progress or reset it."""
    await channel_of(serving, request.vcid)
    await _check_positions(serving, request)
    subscriptions = serving.subscriptions
    hold = subscriptions.positions.placing(request.vcid, request.done)
    with hold if request.reset else nullcontext():
        if request.reset:
            await _check_kept(serving, request.vcid, request.done)
        if request.can_wait:
            await subscriptions.wait_for_block()
        return await _change(serving, request, partial(_committed, serving, request))


async def _check_kept(serving: Serving, vcid: int, position: Position) -> None:
    """Raise Refused if the channel's start has passed a position since the client chose it."""
    channel = await channel_of(serving, vcid)
    start = serving.starts.sequenced(vcid)
    if start.is_missed_from(position):
        # A client learns of a new start only once it is durable [C121].
        await serving.settled()
        raise Refused(out_of_range(channel, position.seq, start.position.seq))


async def _check_positions(serving: Serving, request: requests.CommitCursor) -> None:
    if len(request.ranges) > serving.settings.cursor_ranges:
        text = f"{len(request.ranges)} ranges; the limit is {serving.settings.cursor_ranges}"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))
    if refusal := serving.history.refusal(request.done, *(last for _, last in request.ranges)):
        raise Refused(refusal)
    if request.done.seq > serving.sequencer.acked:
        # A replaced leader's log may end before what its successor has delivered.
        await serving.prove()
    if not 0 <= request.done.seq <= serving.sequencer.acked or request.done.low > request.done.seq:
        text = (
            f"{request.done} is not a position in this log, which ends at {serving.sequencer.acked}"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


def _committed(
    serving: Serving, request: requests.CommitCursor, found: CursorRecord | None
) -> CursorRecord | Refusal:
    if found is None:
        return _not_found(serving, (request.vcid, request.cursor))
    table = serving.sequencer.fold.subscriptions
    wanted = committed(
        found,
        generation=request.generation,
        done=request.done,
        ranges=tuple(request.ranges),
        reset=request.reset,
        deleted_generation=table.deleted_generation,
    )
    if isinstance(wanted, Refusal):
        return wanted
    return found if is_idle_move(found, wanted, serving.subscriptions.idle_from) else wanted


async def list_cursors(serving: Serving, request: requests.ListCursors) -> requests.CursorList:
    """List the subscriptions of one channel, or of all if vcid is 0."""
    store = await serving.subscriptions.store()
    found = await store.all(request.vcid)
    holds = holds_in(serving.sequencer.fold, request.vcid)
    return requests.CursorList(
        cursors=[_answer(serving, key, found[key]) for key in sorted(found)],
        holds=holds,
        has_had_holds=bool(holds) or request.vcid in serving.sequencer.fold.releases,
    )


def holds_in(fold: Fold, vcid: int) -> list[ReplicaHold]:
    """Return the holds of the replicas in a partition, sorted by name."""
    return [
        ReplicaHold(replica=replica, is_whole=is_whole, position=position)
        for (replica, is_whole), position in sorted(fold.holds.of(vcid).items())
    ]


async def delete_cursor(serving: Serving, request: requests.DeleteCursor) -> requests.Done:
    """Delete a subscription if it exists."""
    store = await serving.subscriptions.store()
    await store.delete(_key_of(request))
    return requests.Done()


def _key_of(request: requests.OpenCursor | requests.CommitCursor | requests.DeleteCursor) -> Key:
    if not request.cursor:
        raise InvalidRequest("a subscription needs a name")
    # Subscriptions were once stored as cursors, and their names have stayed the same.
    check_name(f"{request.vcid}.{request.cursor}", "cursor")
    return request.vcid, request.cursor


def _not_found(serving: Serving, key: Key) -> Refusal:
    channel = channel_in(serving.sequencer.fold, key[0])
    text = f"channel {channel.name!r} has no subscription {key[1]!r}"
    return Refusal(kind=ErrorCode.NOT_FOUND, message=text)


def _answer(serving: Serving, key: Key, result: CursorRecord | Refusal) -> requests.CursorState:
    if isinstance(result, Refusal):
        raise Refused(result)
    return requests.CursorState(
        cursor=key[1],
        vcid=key[0],
        generation=result.generation,
        holder=result.holder,
        done=result.done,
        ranges=result.ranges,
        where=result.where,
        owner=serving.sequencer.fold.owners.get(key, ""),
    )
