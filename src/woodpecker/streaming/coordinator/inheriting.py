"""Copies a channel's subscriptions, queues and holds to its added partitions.

``core/channels/inheritance.py`` has the rules.
"""

from collections.abc import Sequence
from typing import Any

from woodpecker.base.runtime.waves import in_waves
from woodpecker.streaming import requests
from woodpecker.streaming.auth.denials import check_owner
from woodpecker.streaming.coordinator.catalog import ChannelCatalog
from woodpecker.streaming.coordinator.holds import Holds
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE, Partitions
from woodpecker.streaming.core.channels import inheritance
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.records import VchannelRecord, partition_name, partition_number
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.values import Start, StartForm, Where

# The filter of an ordinary subscription or the settings of a queue, and its owner.
Definition = tuple[Where | QueueSettings, str]
Subscriptions = dict[str, Definition]

_EARLIEST = Start(form=StartForm.EARLIEST)


class Inheriting:
    """Carries out both passes of C151. Each is safe to repeat, and may raise Refused."""

    def __init__(self, catalog: ChannelCatalog, owners: Owners, partitions: Partitions) -> None:
        self._catalog = catalog
        self._owners = owners
        self._partitions = partitions
        self._holds = Holds(catalog, owners)

    async def prepare(self, topic: VchannelRecord, count: int) -> None:
        """Give the partitions that no client knows yet exactly the channel's subscriptions."""
        partitions = await self._in_order(topic, count)
        added = partitions[topic.partitions :]
        first = await self._cursors_of(topic)
        wanted, _ = await self._survey(partitions[: topic.partitions], first)
        found = await self._list(added)
        for partition, own in zip(added, found, strict=True):
            for name in inheritance.outdated(own, wanted):
                await self._delete(partition, name, own.pop(name)[0])
        await self._fill(added, found, wanted)
        if first.has_had_holds:
            await self._holds.inherit(topic, added)

    async def cover(self, topic: VchannelRecord) -> VchannelRecord:
        """Add the subscriptions that any partition lacks, and return the channel's new record."""
        partitions = await self._in_order(topic, topic.partitions)
        first = await self._cursors_of(topic)
        wanted, found = await self._survey(partitions, first)
        if wanted:
            await self._fill(partitions, found, wanted)
        if first.has_had_holds:
            await self._holds.inherit(topic, partitions[topic.covered or 1 :])

        def decide(before: VchannelRecord | None) -> VchannelRecord:
            if before is None or before.vcid != topic.vcid:
                raise _deleted(topic)
            return inheritance.covered(before, topic.partitions)

        return (await self._catalog.change(topic.name, decide)).record

    async def may_lack_any(self, topic: VchannelRecord, last: VchannelRecord) -> bool:
        """Return whether the last partition was added and lacks a subscription of the first.

        For a channel that has never grown, this makes no request to the store.
        """
        if await self._is_original(topic, last):
            return False
        in_first, in_last = await self._list([topic, last])
        return not in_first.keys() <= in_last.keys()

    async def check_owner(self, topic: VchannelRecord, request: requests.ScopeSubscription) -> None:
        """Refuse a user who would change which partitions inherit another user's subscription."""
        name = request.subscription
        if request.standing is not None and (
            found := (await self._subscriptions_of(topic)).get(name)
        ):
            check_owner(request.standing, f"use subscription {name!r}", name, found[1])

    async def _in_order(self, topic: VchannelRecord, count: int) -> list[VchannelRecord]:
        by_name = {record.name: record for record in (topic, *await self._partitions.of(topic))}
        try:
            return [by_name[partition_name(topic.name, number)] for number in range(count)]
        except KeyError:
            raise _deleted(topic) from None

    async def _survey(
        self, partitions: Sequence[VchannelRecord], first: requests.CursorList
    ) -> tuple[Subscriptions, list[Subscriptions]]:
        """Return the whole channel's subscriptions and, if it has any, those of each partition."""
        topic = partitions[0]
        # Partition 0 is read first, because clients create a subscription there last.
        found = [await self._subscriptions_of(topic, first)]
        if not found[0]:
            return {}, []
        found += await self._list(partitions[1:])
        gaps = sorted({inheritance.first_gap(name, found) for name in found[0]})
        original = [
            gap
            for gap in gaps
            if gap < (topic.covered or topic.partitions)
            and await self._is_original(topic, partitions[gap])
        ]
        return inheritance.of_whole_channel(topic, found, original), found

    async def _is_original(self, topic: VchannelRecord, partition: VchannelRecord) -> bool:
        """Return whether a partition was created together with its channel."""
        if topic.first_partitions:
            return partition_number(partition) < topic.first_partitions
        # Earlier versions did not store that. They created such partitions before partition 0.
        return await self._created_at(partition) <= await self._created_at(topic)

    async def _created_at(self, partition: VchannelRecord) -> int:
        """Return the tick of a partition's creation, which a repeat of that request reports."""

        def make(term: int) -> requests.AppendControl:
            return requests.AppendControl(
                pchannel=partition.pchannel,
                term=term,
                kind="vc-create",
                vcid=partition.vcid,
                name=partition.name,
                retention_age_s=partition.retention_age_s,
            )

        return (await self._owners.call(partition.pchannel, make)).position.tick

    async def _list(self, partitions: Sequence[VchannelRecord]) -> list[Subscriptions]:
        return await in_waves(self._subscriptions_of, partitions, CHANGED_AT_ONCE)

    async def _cursors_of(self, partition: VchannelRecord) -> requests.CursorList:
        listing = requests.ListCursors(pchannel=partition.pchannel, vcid=partition.vcid)
        return await self._ask(partition, listing)

    async def _subscriptions_of(
        self, partition: VchannelRecord, cursors: requests.CursorList | None = None
    ) -> Subscriptions:
        pchannel, vcid = partition.pchannel, partition.vcid
        cursors = cursors or await self._cursors_of(partition)
        found: Subscriptions = {
            cursor.cursor: (cursor.where, cursor.owner) for cursor in cursors.cursors
        }
        try:
            queues = await self._ask(partition, requests.ListQueues(pchannel=pchannel, vcid=vcid))
        except Refused as error:
            # A member from before work queues does not know the request.
            if error.refusal.kind is ErrorCode.INVALID:
                return found
            raise
        for queue in queues.queues:
            found[queue.name] = QueueSettings(**_settings_of(queue)), queue.owner
        return found

    async def _fill(
        self,
        partitions: Sequence[VchannelRecord],
        found: Sequence[Subscriptions],
        wanted: Subscriptions,
    ) -> None:
        missing = (
            (partition, name, *definition)
            for partition, own in zip(partitions, found, strict=True)
            for name, definition in wanted.items()
            if name not in own
        )
        await in_waves(lambda missed: self._create(*missed), missing, CHANGED_AT_ONCE)

    async def _create(
        self, partition: VchannelRecord, name: str, definition: Where | QueueSettings, owner: str
    ) -> None:
        if isinstance(definition, Where):
            await self._create_cursor(partition, name, definition, owner)
            return
        request = requests.CreateQueue(
            pchannel=partition.pchannel,
            vcid=partition.vcid,
            name=name,
            start=_EARLIEST,
            owner=owner,
            **_settings_of(definition),
        )
        await self._ask(partition, request)

    async def _create_cursor(
        self, partition: VchannelRecord, name: str, where: Where, owner: str
    ) -> None:
        request = requests.OpenCursor(
            pchannel=partition.pchannel,
            vcid=partition.vcid,
            cursor=name,
            start=_EARLIEST,
            where=where,
            attach=False,
            create=True,
            is_inherited=True,
            owner=owner,
        )
        await self._ask(partition, request)

    async def _delete(
        self, partition: VchannelRecord, name: str, definition: Where | QueueSettings
    ) -> None:
        pchannel, vcid = partition.pchannel, partition.vcid
        if isinstance(definition, Where):
            await self._ask(
                partition, requests.DeleteCursor(pchannel=pchannel, vcid=vcid, cursor=name)
            )
        else:
            await self._ask(
                partition, requests.RemoveQueue(pchannel=pchannel, vcid=vcid, name=name)
            )

    async def _ask[Reply](
        self, partition: VchannelRecord, request: requests.Request[Reply]
    ) -> Reply:
        return await self._owners.call(partition.pchannel, lambda _term: request)


def _settings_of(queue: QueueSettings | requests.QueueReport) -> dict[str, Any]:
    return {name: getattr(queue, name) for name in QueueSettings.__struct_fields__}


def _deleted(topic: VchannelRecord) -> Refused:
    text = f"channel {topic.name!r} was deleted while partitions were added to it"
    return Refused(Refusal(kind=ErrorCode.NOT_FOUND, message=text))
