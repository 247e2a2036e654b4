"""Stores subscriptions as cursors of the log, below feature level 5.

A subscription is a cursor named ``<vcid>.<name>``. Its position is the ``low`` of the
subscription's ``done``, which holds back retention. All other state is in the cursor's data and is
changed by compare-and-swap on that data. A cursor without data was left by a creation that failed.

A log with an archive is trimmed without regard to subscriptions. Only the data says where such a
subscription stands, and the cursor's position never moves back, since that place may be trimmed.
"""

from __future__ import annotations

from woodpecker import Cursor
from woodpecker.errors import Conflict, InvalidRequest, NotFound
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.codec.cursors import decode_cursor, encode_cursor
from woodpecker.streaming.core.archive.rules import is_archived
from woodpecker.streaming.core.features import SUBSCRIPTIONS_IN_LOG
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import Key
from woodpecker.streaming.node.subscriptions.base import Decide, SubscriptionLeader
from woodpecker.streaming.node.subscriptions.positions import SubscriptionPositions

TRIES = 16


class SubscriptionsInCursors:
    """A ``SubscriptionStore`` that rewrites a record in the metadata store for each change."""

    def __init__(self, leader: SubscriptionLeader, positions: SubscriptionPositions) -> None:
        self._leader = leader
        self._positions = positions

    async def index(self) -> None:
        """Fill the index of positions from the cursors."""
        with self._positions.reloading() as stored:
            for key, cursor in (await self.cursors()).items():
                stored[key] = subscription_in(cursor).done

    async def cursors(self) -> dict[Key, Cursor]:
        """Read all cursors that are subscriptions."""
        return {
            (vcid, cursor.name.partition(".")[2]): cursor
            for cursor in await self._leader.log.cursors()
            if (vcid := vcid_of(cursor.name)) is not None
        }

    async def has(self, key: Key) -> bool:
        try:
            cursor = await self._cursor(key)
        except StoreRefused:
            raise
        except InvalidRequest:
            # The name of a share group need not be a valid name of a cursor.
            return False
        return cursor is not None and bool(cursor.data)

    async def find(self, key: Key) -> CursorRecord | None:
        cursor = await self._cursor(key)
        await self._confirm()
        return None if cursor is None else subscription_in(cursor)

    async def all(self, vcid: int) -> dict[Key, CursorRecord]:
        found = await self.cursors()
        await self._confirm()
        return {key: subscription_in(one) for key, one in found.items() if vcid in (0, key[0])}

    async def change(self, key: Key, decide: Decide) -> CursorRecord | Refusal:
        for _ in range(TRIES):
            cursor = await self._cursor(key)
            found = subscription_in(cursor) if cursor is not None and cursor.data else None
            wanted = decide(found)
            if not isinstance(wanted, Refusal):
                if wanted != found and not await self._write(key, cursor, wanted):
                    continue
                if self._is_in_use:
                    self._positions.put(key, wanted.done)
            await self._confirm()
            return wanted
        text = f"subscription {key[1]!r} keeps being changed by other clients; try again"
        return Refusal(kind=ErrorCode.LATER, message=text, after_ms=100)

    async def delete(self, key: Key) -> None:
        if (cursor := await self._cursor(key)) is not None:
            await cursor.delete()
        if self._is_in_use:
            self._positions.put(key, None)
        await self._confirm()

    @property
    def _is_in_use(self) -> bool:
        return self._leader.sequencer.fold.features < SUBSCRIPTIONS_IN_LOG

    async def _confirm(self) -> None:
        """Raise Refused if a migration may have read the cursors before this request did."""
        try:
            await self._leader.prove()
        except Refused as error:
            raise _unconfirmed(error.refusal.message) from error
        if not self._is_in_use:
            raise _unconfirmed("the store was upgraded in the meantime")

    async def _cursor(self, key: Key) -> Cursor | None:
        try:
            return await self._leader.log.cursor(_cursor_name(key), create=False)
        except NotFound:
            return None

    async def _write(self, key: Key, cursor: Cursor | None, wanted: CursorRecord) -> bool:
        """Write the record, or return False if somebody else changed the cursor first."""
        has_archive = is_archived(self._leader.sequencer.fold)
        expected = b"" if cursor is None else cursor.data
        if cursor is None:
            start = "earliest" if has_archive else wanted.low
            cursor = await self._leader.log.cursor(_cursor_name(key), start=start)
        if self._is_in_use:
            # A write that fails may still take effect, so both positions must hold messages.
            before = self._positions.of(key[0]).get(key[1], wanted.done)
            self._positions.put(key, min(before, wanted.done))
        position = max(wanted.low, cursor.position) if has_archive else wanted.low
        try:
            await cursor.commit(position, data=encode_cursor(wanted), expect=expected)
        except (Conflict, NotFound):
            return False
        return True


def subscription_in(cursor: Cursor) -> CursorRecord:
    """Return the subscription that a cursor stores. Raises: Corrupt."""
    return decode_cursor(cursor.data, position=cursor.position, where=f"cursor {cursor.name!r}")


def vcid_of(cursor_name: str) -> int | None:
    """Return the channel of a subscription, or None if the cursor is not a subscription."""
    vcid, _, name = cursor_name.partition(".")
    return int(vcid) if name and vcid.isdecimal() else None


def _cursor_name(key: Key) -> str:
    return f"{key[0]}.{key[1]}"


def _unconfirmed(why: str) -> Refused:
    text = f"the state of the subscription cannot be confirmed: {why}; send the request again"
    return Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))
