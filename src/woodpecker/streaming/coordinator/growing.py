"""The steps of a growth that keep keys in order. ``core/channels/growth.py`` has the rules."""

from __future__ import annotations

from collections.abc import Sequence

from woodpecker.base.runtime.waves import in_pool
from woodpecker.streaming.coordinator.owners import Owners
from woodpecker.streaming.coordinator.partitions import CHANGED_AT_ONCE
from woodpecker.streaming.core.records import VchannelRecord
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import AppendControl, ListQueues


async def check_queues(owners: Owners, topic: VchannelRecord) -> None:
    """Refuse to add partitions under a queue that is ordered by key [C965]. Raises: Refused."""
    listing = ListQueues(pchannel=topic.pchannel, vcid=topic.vcid)
    for queue in (await owners.call(topic.pchannel, lambda _term: listing)).queues:
        if queue.is_ordered:
            text = (
                f"the queue {queue.name!r} of channel {topic.name!r} is ordered by key, and added "
                "partitions would run a key's new jobs before its waiting ones: stop the producers, "
                "let the queue finish its jobs, and then add them with --force or force=True"
            )
            raise Refused(Refusal(kind=ErrorCode.INVALID, message=text))


async def cut_all(owners: Owners, partitions: Sequence[VchannelRecord]) -> None:
    """Cut each partition for their number, unless it has that cut [C960]. Raises: Refused."""

    async def cut(partition: VchannelRecord) -> None:
        def make(term: int) -> AppendControl:
            return AppendControl(
                pchannel=partition.pchannel,
                term=term,
                kind="vc-grow",
                vcid=partition.vcid,
                partitions=len(partitions),
            )

        await owners.call(partition.pchannel, make)

    await in_pool(cut, partitions, CHANGED_AT_ONCE)
