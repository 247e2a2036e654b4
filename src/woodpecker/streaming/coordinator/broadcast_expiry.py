"""Removes the records of broadcasts whose keys need not be remembered any more.

Before the id of such a broadcast is released, a ``BroadcastExpiry`` names it. Those records are
sorted by time, so the work does not grow with the number of broadcasts that are kept.
"""

import logging
import math
from contextlib import suppress
from functools import partial
from typing import Any

from woodpecker.base.runtime.shared import SharedCall
from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Conflict, WoodpeckerError
from woodpecker.log.metadata.base import ANY_VERSION
from woodpecker.streaming.codec import records as keys
from woodpecker.streaming.codec.records import BROADCAST_EXPIRIES, BROADCAST_KEYS, Key
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.channels import broadcasts
from woodpecker.streaming.core.records import BroadcastExpiry, BroadcastRecord
from woodpecker.streaming.metadata.store import Seen, Stored

SWEEP_MS = 60_000.0
AT_ONCE = 64
# A bucket charges a request for each expiry record, so a new coordinator counts only so many.
MOST_COUNTED = 10_000

_log = logging.getLogger("woodpecker.streaming")


class BroadcastExpirer:
    """Notes when broadcasts expire, and removes their records then. Use it on one event loop.

    Attributes:
        waiting: how many broadcasts wait to expire. It is too low until the first sweep, and if
            earlier coordinators have left more than ``MOST_COUNTED`` expiry records.
    """

    def __init__(self, context: CoordinatorContext) -> None:
        self.waiting = 0
        # The expiry records that were written here. It is None once the others are counted.
        self._own: set[Key[BroadcastExpiry]] | None = set()
        self._records = context.records
        self._runtime = context.runtime
        self._noted: dict[int, list[int]] = {}  # ids by how long they are remembered
        self._shared_write = SharedCall(self._write, gathers=True)
        self._next_s = math.inf  # when the store is asked again

    async def note(self, record: BroadcastRecord) -> None:
        """Store when a finished broadcast expires, if it does. Raises: WoodpeckerError."""
        if remember_s := broadcasts.remembered_s(record):
            self._noted.setdefault(remember_s, []).append(record.id)
            await self._shared_write()

    async def run(self, *, may_have_some: bool) -> None:
        """Remove what has expired, until cancelled. While nothing is due, it makes no request."""
        if may_have_some:
            self._next_s = 0
        else:
            self._own = None
        while True:
            await self._runtime.sleep_ms(SWEEP_MS)
            try:
                if self._own is not None:
                    await self._count_inherited(self._own)
                while self._next_s <= self._now_s():
                    await self._sweep()
            except WoodpeckerError as error:
                _log.warning("the records of expired broadcasts cannot be removed yet: %s", error)
                self._next_s = 0

    async def _count_inherited(self, own: set[Key[BroadcastExpiry]]) -> None:
        """Add what earlier coordinators have noted. It tries once, so it never holds up a sweep."""
        after = ""
        try:
            for _ in range(MOST_COUNTED // AT_ONCE):
                page = await self._records.page(
                    BROADCAST_EXPIRIES, start_after=after, limit=AT_ONCE
                )
                for stored in page:
                    key = keys.broadcast_expiry(stored.record)
                    self.waiting += 0 if key in own else len(stored.record.ids)
                    after = key.path.removeprefix(BROADCAST_EXPIRIES.prefix)
                if len(page) < AT_ONCE:
                    break
        finally:
            self._own = None

    def _now_s(self) -> float:
        return self._runtime.now_us() / 1e6

    async def _write(self) -> None:
        noted, self._noted = self._noted, {}

        async def write(remember_s: int) -> None:
            due_s = math.ceil(self._now_s()) + remember_s
            new = BroadcastExpiry(due_s=due_s, ids=tuple(sorted(noted[remember_s])))
            absent: Seen[BroadcastExpiry] = Seen(record=None, version=None)
            key = keys.broadcast_expiry(new)
            if self._own is not None:
                self._own.add(key)
            await self._records.change(key, partial(broadcasts.with_expiry, new), seen=absent)
            self.waiting += len(new.ids)
            self._next_s = min(self._next_s, due_s)

        await in_pool(write, list(noted), AT_ONCE)

    async def _sweep(self) -> None:
        self._next_s = math.inf
        page = await self._records.page(BROADCAST_EXPIRIES, limit=AT_ONCE)
        due = [stored for stored in page if stored.record.due_s <= self._now_s()]
        await in_pool(
            self._remove, [number for stored in due for number in stored.record.ids], AT_ONCE
        )
        removed = await in_pool(self._remove_expiry, due, AT_ONCE)
        if len(due) < len(page):
            self._next_s = min(self._next_s, page[len(due)].record.due_s)
        elif len(page) == AT_ONCE and all(removed):
            self._next_s = 0

    async def _remove(self, number: int) -> None:
        seen = await self._records.load(keys.broadcast(number))
        record = seen.record
        if record is None or record.options is None or not broadcasts.remembered_s(record):
            return
        key = BROADCAST_KEYS.key(record.key)
        found = await self._records.load(key)
        if found.record is not None and found.record.id == number:
            # A caller may use their own key again, which a late deletion must not undo.
            await self._delete(key, found.version, is_final=not record.options.shown_key)
        await self._delete(keys.broadcast(number), seen.version, is_final=True)

    async def _remove_expiry(self, stored: Stored[BroadcastExpiry]) -> bool:
        key = keys.broadcast_expiry(stored.record)
        is_removed = await self._delete(key, stored.version, is_final=True)
        if is_removed:
            self.waiting = max(0, self.waiting - len(stored.record.ids))
        return is_removed

    async def _delete(self, key: Key[Any], version: str | None, *, is_final: bool) -> bool:
        """Remove a record, and return False if the store cannot.

        Args:
            is_final: the key is never written again, so a bucket may delete it unconditionally.
        """
        assert version is not None
        with suppress(Conflict):
            return await self._records.remove(key, expect=version) or (
                is_final and await self._records.remove(key, expect=ANY_VERSION)
            )
        return True
