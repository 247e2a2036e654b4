"""Looks up channels for clients, and tells them when one has gained partitions."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from weakref import WeakValueDictionary

from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.core.records import Life, VchannelRecord

LOOKS_AT_ONCE = 64
MOST_REMEMBERED = 50_000


class Directory:
    """Remembers recent records, so that readers can look for new partitions free of charge.

    Only the coordinator adds partitions, so its memory of them is current while it leads.

    Args:
        announce: tells all clients that the channel with this vcid has gained partitions.
    """

    def __init__(self, context: CoordinatorContext, announce: Callable[[int], None]) -> None:
        self.announce = announce
        self._records = context.records
        self._may_decide = context.may_decide
        self._known: OrderedDict[str, VchannelRecord] = OrderedDict()
        self._looks = asyncio.Semaphore(LOOKS_AT_ONCE)
        self._loading: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._changes = 0

    async def load(self, name: str) -> VchannelRecord | None:
        """Read a channel's record, and return it if the channel is active. Raises: Unavailable."""
        async with self._looks:
            changes = self._changes
            record = (await self._records.load(VCHANNELS.key(name))).record
        if record is None or record.state is not Life.ACTIVE:
            return None
        # A record that was read during a change may be outdated already.
        if changes == self._changes:
            self._remember(record)
        return record

    async def recall(self, name: str) -> VchannelRecord | None:
        """Like ``load``, but from memory if possible. Concurrent callers share one read."""
        async with self._loading.setdefault(name, asyncio.Lock()):
            if name in self._known and self._may_decide():
                return self._known[name]
            return await self.load(name)

    def forget(self, name: str) -> None:
        """Drop a record that this coordinator has written, or may have written."""
        self._changes += 1
        self._known.pop(name, None)

    def _remember(self, record: VchannelRecord) -> None:
        before = self._known.pop(record.name, None)
        self._known[record.name] = record
        if len(self._known) > MOST_REMEMBERED:
            self._known.popitem(last=False)
        # The write of a replaced coordinator may have arrived late.
        if before is not None and before.partitions < record.partitions:
            self.announce(record.vcid)
