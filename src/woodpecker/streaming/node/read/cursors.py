"""Reads and writes the cursors of subscriptions on behalf of the consumers that hold them.

``core/cursors.py`` has the rules. A subscription is a cursor of the log named ``<vcid>.<name>``.
Its position is the ``low`` of the subscription's ``done``, which holds back retention. All other
state is in the cursor's data and is changed by compare-and-swap on that data.

A log with an archive is trimmed without regard to subscriptions. Only the data says where such a
subscription stands, and the cursor's position never moves back, since that place may be trimmed.
"""

from __future__ import annotations

from contextlib import ExitStack, nullcontext

from woodpecker import Cursor, Log
from woodpecker.errors import Conflict, InvalidRequest, NotFound
from woodpecker.streaming import requests
from woodpecker.streaming.codec.cursors import decode_cursor, encode_cursor
from woodpecker.streaming.core.archive import is_archived
from woodpecker.streaming.core.cursors import CursorRecord, attached, committed
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.node.read.starts import begin_of, channel_of
from woodpecker.streaming.node.serving import Serving

TRIES = 16


async def open_cursor(serving: Serving, request: requests.OpenCursor) -> requests.CursorState:
    """Return a subscription's state. With ``attach``, create it if needed and become its holder.

    Raises: Refused, WoodpeckerError.
    """
    await channel_of(serving, request.vcid)
    if not (request.attach or request.create):
        return _state(request, _record_of(await _find(serving.log, request)))
    with ExitStack() as holds:
        return await _attach(serving, request, holds)


async def _attach(
    serving: Serving, request: requests.OpenCursor, holds: ExitStack
) -> requests.CursorState:
    name, start = _name(request.vcid, request.cursor), None
    for _ in range(TRIES):
        _refuse_if_shared(serving, request)
        try:
            cursor = await serving.log.cursor(name, create=False)
        except NotFound:
            start = start or await _held_start(serving, request, holds)
            place = "earliest" if is_archived(serving.sequencer.fold) else start.low
            async with serving.name_locks.of(request.vcid, request.cursor):
                _refuse_if_shared(serving, request)
                cursor = await serving.log.cursor(name, start=place)
        found = _record_of(cursor) if cursor.data else None
        # A cursor without data was created by a request that failed before it wrote the record.
        if found is None and start is None:
            start = await _held_start(serving, request, holds)
        wanted = attached(
            found,
            start=start or Position(0),  # ignored if the record exists
            holder=request.holder,
            nonce=request.nonce,
            where=request.where,
        )
        if not request.attach:
            wanted = found or CursorRecord(done=start or Position(0), where=request.where)
        if isinstance(wanted, Refusal):
            raise Refused(wanted)
        if wanted == found or await _write(serving, request, cursor, wanted):
            return _state(request, wanted)
    raise _contended(name)


def _refuse_if_shared(serving: Serving, request: requests.OpenCursor) -> None:
    if (request.vcid, request.cursor) in serving.sequencer.fold.queues:
        text = (
            f"{request.cursor!r} is a shared subscription of this channel: "
            "subscribe with shared=True (--shared), or use another name"
        )
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


async def commit_cursor(serving: Serving, request: requests.CommitCursor) -> requests.CursorState:
    """Store a subscription's progress or reset it. Raises: Refused, WoodpeckerError."""
    await channel_of(serving, request.vcid)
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
    for _ in range(TRIES):
        cursor = await _find(serving.log, request)
        found = _record_of(cursor)
        wanted = committed(
            found,
            generation=request.generation,
            done=request.done,
            ranges=tuple(request.ranges),
            reset=request.reset,
        )
        if isinstance(wanted, Refusal):
            raise Refused(wanted)
        hold = serving.holds.placing(request.vcid, wanted.done.seq)
        with hold if request.reset else nullcontext():
            if wanted == found or await _write(serving, request, cursor, wanted):
                return _state(request, wanted)
    raise _contended(request.cursor)


async def list_cursors(serving: Serving, request: requests.ListCursors) -> requests.CursorList:
    """List the subscriptions of one channel, or of all if vcid is 0. Raises: WoodpeckerError."""
    found = []
    for cursor in await serving.log.cursors():
        vcid = vcid_of(cursor.name)
        if vcid is not None and request.vcid in (0, vcid):
            name = cursor.name.partition(".")[2]
            found.append(_state_of(vcid, name, _record_of(cursor)))
    return requests.CursorList(cursors=sorted(found, key=lambda one: (one.vcid, one.cursor)))


async def delete_cursor(serving: Serving, request: requests.DeleteCursor) -> requests.Done:
    """Delete a subscription if it exists. Raises: WoodpeckerError."""
    try:
        await (await _find(serving.log, request)).delete()
    except Refused as error:
        if error.refusal.kind is not ErrorCode.NOT_FOUND:
            raise
    finally:
        serving.cursor_positions.changes += 1
    serving.cursor_positions.put((request.vcid, request.cursor), None)
    return requests.Done()


async def has_cursor(log: Log, vcid: int, name: str) -> bool:
    """Return whether a channel has an ordinary subscription of this name."""
    try:
        await log.cursor(_name(vcid, name), create=False)
    except (NotFound, InvalidRequest):
        # The name of a share group need not be a valid name of a cursor.
        return False
    return True


async def _held_start(serving: Serving, request: requests.OpenCursor, holds: ExitStack) -> Position:
    """Return where a new subscription begins, and keep the channel's start from passing it."""
    while True:
        before = (await channel_of(serving, request.vcid)).trim_before
        start = (await begin_of(serving, request.vcid, request.start)).position
        after = (await channel_of(serving, request.vcid)).trim_before
        if after == before or start.seq >= after:
            holds.enter_context(serving.holds.placing(request.vcid, start.seq))
            return start


_Named = requests.OpenCursor | requests.CommitCursor | requests.DeleteCursor


async def _find(log: Log, request: _Named) -> Cursor:
    try:
        return await log.cursor(_name(request.vcid, request.cursor), create=False)
    except NotFound as error:
        text = f"channel {request.vcid} has no subscription {request.cursor!r}"
        raise Refused(Refusal(kind=ErrorCode.NOT_FOUND, message=text)) from error


async def _write(serving: Serving, request: _Named, cursor: Cursor, wanted: CursorRecord) -> bool:
    """Write the record, or return False if somebody else changed the cursor first."""
    data, position = encode_cursor(wanted), wanted.low
    if is_archived(serving.sequencer.fold):
        position = max(position, cursor.position)
    try:
        await cursor.commit(position, data=data, expect=cursor.data)
    except Conflict:
        return False
    finally:
        serving.cursor_positions.changes += 1
    serving.cursor_positions.put((request.vcid, request.cursor), wanted.done)
    return True


def _record_of(cursor: Cursor) -> CursorRecord:
    return decode_cursor(cursor.data, position=cursor.position, where=f"cursor {cursor.name!r}")


def _name(vcid: int, name: str) -> str:
    if not name:
        raise InvalidRequest("a subscription needs a name")
    return f"{vcid}.{name}"


def vcid_of(cursor_name: str) -> int | None:
    """Return the channel of a subscription, or None if the cursor is not a subscription."""
    vcid, _, name = cursor_name.partition(".")
    return int(vcid) if name and vcid.isdecimal() else None


async def reload_positions(serving: Serving) -> int | None:
    """Read all cursors into ``cursor_positions``, and return the lowest seq that one still needs.

    Raises: WoodpeckerError.
    """
    with serving.cursor_positions.reloading() as stored:
        cursors = await serving.log.cursors()
        for cursor in cursors:
            if (vcid := vcid_of(cursor.name)) is not None:
                stored[vcid, cursor.name.partition(".")[2]] = _record_of(cursor).done
    return min(map(done_seq_of, cursors), default=None)


def done_seq_of(cursor: Cursor) -> int:
    """Return the seq below which a cursor's reader needs no message. Raises: Corrupt."""
    return cursor.position if vcid_of(cursor.name) is None else _record_of(cursor).done.seq


def _contended(name: str) -> Refused:
    text = f"subscription {name!r} keeps being changed by other clients; try again"
    return Refused(Refusal(kind=ErrorCode.LATER, message=text, after_ms=100))


def _state(request: _Named, record: CursorRecord) -> requests.CursorState:
    return _state_of(request.vcid, request.cursor, record)


def _state_of(vcid: int, name: str, record: CursorRecord) -> requests.CursorState:
    return requests.CursorState(
        cursor=name,
        vcid=vcid,
        generation=record.generation,
        holder=record.holder,
        done=record.done,
        ranges=record.ranges,
        where=record.where,
    )
