"""Carries a conditional deletion from its mark to the leader's answer [C1812]."""

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import replace

from woodpecker.errors import Unavailable
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.streaming.coordinator.catalog import ChannelCatalog, unfinished
from woodpecker.streaming.coordinator.changing import no_channel
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.features import GUARDED_DELETIONS, needs_level
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import PartitionId, Position
from woodpecker.streaming.core.write import deleting as rules
from woodpecker.streaming.metadata.features import KnownLevel
from woodpecker.streaming.metadata.store import Seen
from woodpecker.streaming.requests.deleting import DeletePartition


class ConditionalDeletions:
    """Decides conditional deletions, and leaves their remaining steps to its caller.

    Args:
        turn: returns the lock under which a channel is changed.
        begin: notes that the channel of this name may be left between two steps.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        catalog: ChannelCatalog,
        *,
        turn: Callable[[str], asyncio.Lock],
        begin: Callable[[str], None],
    ) -> None:
        self._context = context
        self._owners = owners
        self._catalog = catalog
        self._turn = turn
        self._begin = begin
        self._level = KnownLevel(context.records)
        self._numbers = itertools.count(1)

    async def decide(
        self,
        record: VchannelRecord,
        deletion: str,
        *,
        since: Position | None = None,
        origin: PartitionId | None = None,
        idle_s: int = 0,
    ) -> Seen[VchannelRecord]:
        """Delete a channel in its log if the condition holds, and return its record as DELETING.

        Raises:
            Refused: CONDITION, INVALID, NOT_FOUND, LATER. UNKNOWN: it will be settled.
            Unavailable: nothing was done.
        """
        name, deletion = record.name, deletion or self._context.runtime.token()
        if await self._level.read() < GUARDED_DELETIONS:
            text = needs_level("unchanged_since in a deletion", GUARDED_DELETIONS)
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))

        def mark(before: VchannelRecord | None) -> VchannelRecord:
            if before is not None and before.deletion == deletion:
                # An earlier attempt of this request has succeeded meanwhile.
                return before
            if (after := rules.marked(before, record.vcid, deletion, idle_s)) is None:
                raise no_channel(name)
            return after

        async with self._turn(name):
            stored = await self._catalog.change(name, mark)
            if stored.record.deletion == deletion:
                return Seen(record=stored.record, version=stored.version)
            self._begin(name)
            order = replace(_question(record), unchanged_since=since, origin=origin, idle_s=idle_s)
            try:
                await self._send(stored.record, order)
            except Refused as error:
                if error.refusal.kind is ErrorCode.UNKNOWN:
                    raise
                # An earlier attempt may still be on its way.
                seen = await self._settle(stored.record)
                if seen.record is None or seen.record.deletion != deletion:
                    raise
                return seen
            return await self._store(stored.record, is_deleted=True)

    async def settle(self, name: str) -> Seen[VchannelRecord]:
        """Return a channel's record once it has no mark. Raises: Refused, WoodpeckerError."""
        async with self._turn(name):
            seen = await self._catalog.load(name)
            if seen.record is None or not rules.is_pending(seen.record):
                return seen
            return await self._settle(seen.record)

    async def _settle(self, record: VchannelRecord) -> Seen[VchannelRecord]:
        return await self._store(record, is_deleted=await self._send(record, _question(record)))

    async def _send(self, record: VchannelRecord, order: DeletePartition) -> bool:
        # A parent cannot forward an order that names a term.
        holder, epoch = self._owners.holder(record), self._context.epoch

        def make(term: int) -> DeletePartition:
            if not self._context.may_decide():
                text = "this coordinator may have been replaced: try again"
                raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text))
            number = next(self._numbers)
            return replace(order, pchannel=holder, term=term, epoch=epoch, number=number)

        return (await self._owners.call(holder, make)).is_deleted

    async def _store(self, asked: VchannelRecord, *, is_deleted: bool) -> Seen[VchannelRecord]:
        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None:
                raise no_channel(asked.name)
            return rules.settled(before, asked, is_deleted=is_deleted)

        try:
            stored = await self._catalog.change(asked.name, decide)
        except (Unavailable, StoreRefused) as error:
            raise unfinished(asked.name, error) from error
        if is_deleted:
            await self._context.stamps.stamp_if_possible()
        return Seen(record=stored.record, version=stored.version)


def _question(record: VchannelRecord) -> DeletePartition:
    return DeletePartition(pchannel=record.pchannel, term=0, vcid=record.vcid, epoch=0, number=0)
