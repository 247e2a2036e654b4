"""Sets the holds of replicas in their partitions. ``core/tables/holds.py`` has the rules."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.records import VchannelRecord, partition_name
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.holds import (
    CheckPositions,
    HoldList,
    ListHolds,
    PositionVerdict,
    ReplicaHold,
    SetHold,
    StatePosition,
)

Wanted = Callable[[], Awaitable[Sequence[Position] | None]]
"""Reads a replica's record, and returns its position in each partition, or None if it is deleted.

A partition for which there is no position is held from its beginning.
"""

TRIES = 8
_BEGINNING = Position(0)


class _Overtaken(Exception):
    """A hold has changed since it was listed."""


class Holds:
    """Every method is safe to repeat, and may raise Refused or Unavailable."""

    def __init__(self, catalog: ChannelCatalog, owners: Owners) -> None:
        self._catalog = catalog
        self._owners = owners

    async def of(self, partition: VchannelRecord) -> Sequence[ReplicaHold]:
        """Return the holds in one partition."""
        return (await self._list(partition)).holds

    async def check(
        self, partition: VchannelRecord, positions: Sequence[StatePosition]
    ) -> Sequence[PositionVerdict]:
        """Return whether a partition can continue each of these states."""
        pchannel, vcid = partition.pchannel, partition.vcid
        request = CheckPositions(pchannel=pchannel, vcid=vcid, positions=positions)
        return (await self._ask(partition, request)).verdicts

    async def set(
        self,
        channel: VchannelRecord,
        replica: str,
        wanted: Wanted,
        *,
        is_whole: bool = True,
        trim: bool = False,
    ) -> None:
        """Put a replica's holds where its record says [C1141].

        Args:
            channel: partition 0, or the one partition of a replica that is not whole.
            trim: also remove the messages below the holds that nobody else needs.
        """

        async def once(partitions: Sequence[VchannelRecord]) -> None:
            lists = await in_pool(self._list, partitions, CHANGED_AT_ONCE)
            positions = await wanted()

            async def put(at: int) -> None:
                position = None
                if positions is not None:
                    position = positions[at] if at < len(positions) else _BEGINNING
                await self._put(
                    partitions[at], lists[at], replica, position, is_whole=is_whole, trim=trim
                )

            await put(0)
            await in_pool(put, range(1, len(partitions)), CHANGED_AT_ONCE)

        for _ in range(TRIES):
            partitions = await self.partitions_of(channel) if is_whole else [channel]
            with suppress(_Overtaken):
                await once(partitions)
                # Those that are added from now on copy the hold of partition 0 [C1142].
                if not is_whole or (await self._current(channel)).partitions == len(partitions):
                    return
        raise _busy(channel)

    async def inherit(self, first: VchannelRecord, added: Sequence[VchannelRecord]) -> None:
        """Give other partitions exactly the whole channel's holds that partition 0 has [C1142]."""

        async def once() -> None:
            lists = await in_pool(self._list, added, CHANGED_AT_ONCE)
            wanted = _whole(await self._list(first))

            async def follow(at: int) -> None:
                own = _whole(lists[at])
                # A deletion comes last, because it would overtake the creations.
                for name in sorted(wanted - own):
                    await self._put(added[at], lists[at], name, _BEGINNING)
                for name in sorted(own - wanted):
                    await self._put(added[at], lists[at], name, None)

            await in_pool(follow, range(len(added)), CHANGED_AT_ONCE)

        for _ in range(TRIES):
            with suppress(_Overtaken):
                return await once()
        raise _busy(first)

    async def partitions_of(self, channel: VchannelRecord) -> list[VchannelRecord]:
        """Return the partitions that a channel has now, in their order. Raises: Refused (GONE)."""
        first = await self._current(channel)
        names = [partition_name(first.name, number) for number in range(1, first.partitions)]
        others = await self._catalog.find(names)
        if len(others) < len(names):
            raise _deleted(channel)
        return [first, *others]

    async def _current(self, channel: VchannelRecord) -> VchannelRecord:
        for record in await self._catalog.find([channel.name]):
            if record.vcid == channel.vcid:
                return record
        raise _deleted(channel)

    async def _list(self, partition: VchannelRecord) -> HoldList:
        request = ListHolds(pchannel=partition.pchannel, vcid=partition.vcid)
        return await self._ask(partition, request)

    async def _put(
        self,
        partition: VchannelRecord,
        listed: HoldList,
        replica: str,
        position: Position | None,
        *,
        is_whole: bool = True,
        trim: bool = False,
    ) -> None:
        request = SetHold(
            pchannel=partition.pchannel,
            vcid=partition.vcid,
            replica=replica,
            is_whole=is_whole,
            seen=listed.seen,
            position=position,
            trim=trim,
        )
        try:
            await self._ask(partition, request)
        except Refused as error:
            if error.refusal.kind is ErrorCode.CONDITION:
                raise _Overtaken from error
            raise

    async def _ask[Reply](self, partition: VchannelRecord, request: Request[Reply]) -> Reply:
        return await self._owners.call(partition.pchannel, lambda _term: request)


def _whole(listed: HoldList) -> set[str]:
    return {hold.replica for hold in listed.holds if hold.is_whole}


def _busy(channel: VchannelRecord) -> Refused:
    text = f"the replicas of channel {channel.name!r} keep changing: try again"
    return Refused(Refusal(kind=ErrorCode.LATER, message=text))


def _deleted(channel: VchannelRecord) -> Refused:
    return Refused(Refusal(kind=ErrorCode.GONE, message=f"channel {channel.name!r} was deleted"))
