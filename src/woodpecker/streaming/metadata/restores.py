"""Keeps members from serving a store that a restore has filled only in part.

[C229] A restore marks its store as unfinished before it writes anything else, and as finished after
everything. A partial store may lack channels and users, and would look like a healthy one.
"""

from __future__ import annotations

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.codec.records import RESTORE
from woodpecker.streaming.core.records import RestoreRecord
from woodpecker.streaming.metadata.store import StreamRecords


async def mark_restore(records: StreamRecords, *, is_finished: bool) -> None:
    """Store how far the restore has got. Raises: Unavailable, OutcomeUnknown."""
    await records.change(RESTORE, lambda _: RestoreRecord(is_finished=is_finished))


async def refuse_unfinished_restore(records: StreamRecords) -> None:
    """Raise InvalidRequest if a restore into this store is running or has failed."""
    found = (await records.load(RESTORE)).record
    if found is not None and not found.is_finished:
        raise InvalidRequest(
            "a restore into this store has not finished, so it may lack channels and users: wait "
            "for the restore, or, if it has failed, delete the store and restore again"
        )
