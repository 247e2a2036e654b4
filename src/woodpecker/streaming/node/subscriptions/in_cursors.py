"""Reads the subscriptions that were stored as cursors of the log, below feature level 5.

A subscription is a cursor named ``<vcid>.<name>``. Its position is the ``low`` of the
subscription's ``done``, which holds back retention. All other state is in the cursor's data.
A cursor without data was left by a creation that failed.

A log with an archive is trimmed without regard to subscriptions. Only the data says where such a
subscription stands, and the cursor's position never moves back, since that place may be trimmed.
"""

from woodpecker import Cursor, Log
from woodpecker.streaming.codec.cursors import decode_cursor
from woodpecker.streaming.core.subscriptions.cursors import CursorRecord
from woodpecker.streaming.core.subscriptions.records import Key


async def subscription_cursors(log: Log) -> dict[Key, Cursor]:
    """Read all cursors that are subscriptions. Raises: WoodpeckerError."""
    return {
        (vcid, cursor.name.partition(".")[2]): cursor
        for cursor in await log.cursors()
        if (vcid := vcid_of(cursor.name)) is not None
    }


def subscription_in(cursor: Cursor) -> CursorRecord:
    """Return the subscription that a cursor stores. Raises: Corrupt."""
    return decode_cursor(cursor.data, position=cursor.position, where=f"cursor {cursor.name!r}")


def vcid_of(cursor_name: str) -> int | None:
    """Return the channel of a subscription, or None if the cursor is not a subscription."""
    vcid, _, name = cursor_name.partition(".")
    return int(vcid) if name and vcid.isdecimal() else None
