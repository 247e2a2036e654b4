"""Decides and carries out the deletion of channels."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from woodpecker.base.runtime.waves import together
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.changing import is_partition, no_channel, other_channel
from woodpecker.streaming.coordinator.conditional import ConditionalDeletions
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.core.channels.catalog import placeholder
from woodpecker.streaming.core.channels.protection import check_deletable
from woodpecker.streaming.core.channels.tombstones import is_repeated_deletion
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.write.deleting import is_pending
from woodpecker.streaming.metadata.store import Seen
from woodpecker.streaming.requests import DeleteChannel, DeleteCursor, Done, ListCursors, Request


class Deletions:
    """Handles the deletions of one coordinator. Use it on one event loop.

    Args:
        begin: notes that the channel of this name may be left between two steps.
        finish: carries out the remaining steps of a channel's creation or deletion.
        append: appends a record of this kind to a channel's log.
        turn: returns the lock under which a channel is changed.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        owners: Owners,
        catalog: ChannelCatalog,
        *,
        begin: Callable[[str], None],
        finish: Callable[[str, Seen[VchannelRecord]], Awaitable[object]],
        append: Callable[[VchannelRecord, str], Awaitable[None]],
        turn: Callable[[str], asyncio.Lock],
    ) -> None:
        self._stamps = context.stamps
        self._owners = owners
        self._catalog = catalog
        self._begin = begin
        self._finish = finish
        self._append = append
        self.conditional = ConditionalDeletions(context, owners, catalog, turn=turn, begin=begin)

    async def delete(self, request: DeleteChannel) -> Done:
        """Delete the channel. Deleting it again succeeds.

        Raises:
            Refused: NOT_FOUND. INVALID if it is protected. UNKNOWN if the deletion has begun and
                will be finished.
            Unavailable: nothing was done.
        """
        seen = await self._catalog.load(request.name)
        if seen.record and (seen.record.state is Life.CREATING or is_pending(seen.record)):
            await self._finish(request.name, seen)
            seen = await self._catalog.load(request.name)
        if seen.record is None or seen.record == placeholder(request.name):
            raise no_channel(request.name)
        if seen.record.topic and seen.record.state is Life.ACTIVE:
            raise is_partition(seen.record)
        if is_repeated_deletion(request.request, seen.record):
            # This is a repeat, so it must not delete a newer channel of the same name.
            await self._finish(request.name, seen)
            return Done()
        if request.vcid not in (0, seen.record.vcid):
            raise other_channel(seen.record, request.vcid)
        await self._stamps.check(needs_bucket=False, may_delete=True)
        if (since := request.unchanged_since) is not None:
            decided = self.conditional.decide(
                seen.record, request.request, since=since, origin=request.origin
            )
            await self._finish(request.name, await decided)
            return Done()
        await self._delete(seen.record, request.request, seen)
        return Done()

    async def expire(self, record: VchannelRecord, idle_s: int) -> None:
        """Delete a channel if it has been idle for this long. Raises: as ``delete``."""
        # An old record could lack a protection, or bring back a shorter expiry [C456].
        await self._stamps.check(needs_bucket=False, may_delete=True)
        await self._finish(record.name, await self.conditional.decide(record, "", idle_s=idle_s))

    async def _delete(
        self, record: VchannelRecord, deletion: str, seen: Seen[VchannelRecord] | None
    ) -> None:
        name, vcid = record.name, record.vcid

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != vcid or before.state is not Life.ACTIVE:
                return before or VchannelRecord(
                    name=name, vcid=vcid, pchannel="", state=Life.DELETED
                )
            check_deletable(name, before.attributes)
            return replace(before, state=Life.DELETING, deletion=deletion)

        self._begin(name)
        stored = await self._catalog.change(name, decide, seen=seen)
        steps = [self._finish(name, Seen(record=stored.record, version=stored.version))]
        if not record.topic:
            # Any coordinator could finish the deletion from the record that exists now [C450].
            steps.append(self._stamps.stamp_if_possible())
        await together(lambda step: step, steps)

    async def delete_partition(self, record: VchannelRecord) -> None:
        if record.state is Life.CREATING:
            await self._finish(record.name, await self._catalog.load(record.name))
        await self._delete(record, "", None)

    async def delete_in_log(self, record: VchannelRecord) -> None:
        """Delete a channel in its log, and its cursors, so that they do not hold back retention."""
        await self._append(record, "vc-delete")
        pchannel, vcid = record.pchannel, record.vcid
        listing = ListCursors(pchannel=pchannel, vcid=vcid)
        try:
            found = await self._owners.call(pchannel, partial(_same, listing))
            for cursor in found.cursors:
                deletion = DeleteCursor(pchannel=pchannel, vcid=vcid, cursor=cursor.cursor)
                await self._owners.call(pchannel, partial(_same, deletion))
        except Refused as error:
            if error.refusal.kind not in (ErrorCode.GONE, ErrorCode.NOT_FOUND):
                raise


def _same[Reply](request: Request[Reply], _term: int) -> Request[Reply]:
    """Return ``request`` unchanged, for requests that do not depend on the term."""
    return request
