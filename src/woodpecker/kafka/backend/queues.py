"""Reaches the queues and settings of share groups.

A share group reads each partition through the work queue that has the group's name.
"""

from collections.abc import Awaitable, Callable, Collection, Container, Mapping
from dataclasses import replace
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.waves import in_waves
from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.backend.groups import LedGroups
from woodpecker.kafka.backend.lookup import LedPartitions
from woodpecker.kafka.backend.refusals import refused, refused_by
from woodpecker.kafka.backend.shared_partition import QueueWorker
from woodpecker.kafka.backend.topics import ANSWER_MS, ChannelTopics
from woodpecker.kafka.broker_settings import DEFAULTS, BrokerSettings
from woodpecker.kafka.groups.share_settings import (
    DELIVERY_LIMIT,
    EARLIEST,
    ISOLATION,
    LOCK_MS,
    OF_QUEUES,
    READ_COMMITTED,
    value_of,
)
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.core import refusals
from woodpecker.streaming.core.queues.records import QueueSettings
from woodpecker.streaming.core.records import MOST_PARTITIONS
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.requests import (
    ChangeQueue,
    Channel,
    CreateQueue,
    ListQueues,
    RemoveQueue,
    Request,
    ResetQueue,
)
from woodpecker.streaming.requests.groups import ConfigureShareGroup, ShareGroupSettings

PARTITIONS_AT_ONCE, TOPICS_AT_ONCE = 64, 16


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueProgress:
    """Has a queue's first unfinished offset, and counts its unfinished offsets and its workers."""

    start: int
    lag: int
    workers: int
    owner: str = ""


class ShareQueues:
    """Sends each request about a topic's queues to the leaders of its partitions, on one event loop.

    Every method can raise KafkaRefusal. ``vcid`` is that of the topic's partition 0, so that a topic
    that was recreated meanwhile is reported as UNKNOWN_TOPIC_OR_PARTITION.
    """

    def __init__(
        self,
        env: Environment,
        groups: LedGroups,
        partitions: LedPartitions,
        settings: BrokerSettings = DEFAULTS,
    ) -> None:
        self._defaults = settings.share_defaults
        self._env = replace(env, timeout_ms=min(env.timeout_ms, ANSWER_MS))
        self._topics = ChannelTopics(env)
        self._groups = groups
        self._partitions = partitions

    async def configure(self, group: str, changes: Mapping[str, str | None]) -> ShareGroupSettings:
        """Change the group's settings, if there are changes, and return them all.

        The group's queues have the new settings when this returns.
        """
        names = {name for name in OF_QUEUES if changes.get(name) is not None}
        if removed := (changes.keys() & OF_QUEUES) - names:
            # A setting that the group never had is left alone, because native workers may have set
            # it. Queues lose the others first, or a retry could not tell them from those.
            before = await self._store(group, {})
            removed &= dict(before.settings).keys()
            await self._apply(group, before.vcids, self._values(removed, {}))
        found, applied = await self._store(group, changes), dict[str, Any]()
        while applied != (wanted := self._values(names | removed, dict(found.settings))):
            await self._apply(group, found.vcids, wanted)
            # Another client's newer change may have reached a queue before this one.
            found, applied = await self._store(group, {}), wanted
        return found

    def _values(self, names: Collection[str], settings: Mapping[str, str]) -> dict[str, Any]:
        return _of_queue({name: value_of({**self._defaults, **settings}, name) for name in names})

    async def _apply(self, group: str, vcids: Collection[int], given: dict[str, Any]) -> None:
        """Change the queues that the group has in the topics with these vcids."""

        async def change(channel: Channel, _index: int) -> None:
            fields = _queue_fields(channel, group)
            for found in (await self._ask(ListQueues(**fields))).queues:
                if any(getattr(found, name) != value for name, value in given.items()):
                    await self._ask(ChangeQueue(**fields, **given))

        async def change_topic(topic: Topic) -> None:
            try:
                await self._in_partitions(topic.name, topic.partitions[0].vcid, change)
            except KafkaRefusal as error:
                if error.reason is not Error.UNKNOWN_TOPIC_OR_PARTITION:
                    raise

        if given and (wanted := set(vcids)):
            topics = [
                topic for topic in await self._topics.list() if topic.partitions[0].vcid in wanted
            ]
            await in_waves(change_topic, topics, TOPICS_AT_ONCE)

    async def _store(self, group: str, changes: Mapping[str, str | None]) -> ShareGroupSettings:
        request = ConfigureShareGroup(
            pchannel=await self._groups.pchannel_of(group),
            group=group,
            settings=tuple((name, value) for name, value in changes.items() if value is not None),
            without=[name for name, value in changes.items() if value is None],
        )
        return await self._ask(request)

    async def open(
        self,
        group: str,
        topic: str,
        vcid: int,
        starts: Mapping[int, int],
        settings: Mapping[str, str],
        owner: str = "",
    ) -> None:
        """Create the queues that are missing, and apply ``settings`` to all of them.

        Args:
            starts: Where a new queue begins in each partition: EARLIEST, LATEST or at a time.
        """
        given = _of_queue(settings)
        initial = await self._settings_for_new(group, topic, vcid) | given

        async def create(channel: Channel, index: int) -> None:
            fields = _queue_fields(channel, group)
            # Native workers create their queue in all partitions, so this one was added later [C93].
            start = _start(EARLIEST if initial.get("holds") else starts[index])
            found = await self._ask(CreateQueue(**fields, **initial, start=start, owner=owner))
            if any(getattr(found, name) != value for name, value in given.items()):
                await self._ask(ChangeQueue(**fields, **given))

        await self._in_partitions(topic, vcid, create, starts)

    async def progress(self, group: str, topic: str, vcid: int) -> Mapping[int, QueueProgress]:
        """Describe the group's queues in a topic, by the index of their partition."""
        found = {}

        async def describe(channel: Channel, index: int) -> None:
            for queue in (await self._ask(ListQueues(**_queue_fields(channel, group)))).queues:
                lag = queue.waiting + queue.running + queue.delayed
                found[index] = QueueProgress(
                    start=queue.first, lag=lag, workers=queue.workers, owner=queue.owner
                )

        await self._in_partitions(topic, vcid, describe)
        return found

    async def reset(
        self, group: str, topic: str, vcid: int, offsets: Mapping[int, int], owner: str = ""
    ) -> None:
        """Let queues begin again at an offset, and create those that are missing."""
        initial = await self._settings_for_new(group, topic, vcid)

        async def reset(channel: Channel, index: int) -> None:
            fields = _queue_fields(channel, group)
            await self._ask(CreateQueue(**fields, **initial, offset=offsets[index], owner=owner))
            await self._ask(ResetQueue(**fields, offset=offsets[index]))

        await self._in_partitions(topic, vcid, reset, offsets)

    async def delete(self, group: str, topic: str, vcid: int) -> None:
        """Delete the group's queues in a topic."""

        async def remove(channel: Channel, _index: int) -> None:
            await self._ask(RemoveQueue(**_queue_fields(channel, group)))

        async def remove_first(channel: Channel, index: int) -> None:
            await remove(channel, index)
            try:
                await Layout(self._env, [channel], is_whole=False).settle(group, waits=True)
            except WoodpeckerError as error:
                raise refused_by(error) from error

        # Partition 0 comes first, because added partitions inherit from it [C152].
        await self._in_partitions(topic, vcid, remove_first, [0])
        await self._in_partitions(topic, vcid, remove, range(1, MOST_PARTITIONS))

    async def attach(self, group: str, topic: str, index: int, vcid: int) -> QueueWorker:
        """Become a worker of the group's queue in a partition that this member leads.

        Here ``vcid`` is that of the partition itself.
        """
        partition = await self._partitions.open(topic, index)
        if partition.vcid != vcid:
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_ID, f"topic {topic!r} was deleted")
        try:
            leader = self._partitions.leader_of(topic, index)
            queue = await leader.queues.open(vcid, group)
            return QueueWorker(leader, queue, topic, partition.epochs)
        except refusals.Refused as error:
            raise refused(error.refusal) from error

    async def _settings_for_new(self, group: str, topic: str, vcid: int) -> dict[str, Any]:
        """Return the settings of the queue in partition 0, or a share group's defaults.

        Native workers may have given that queue an order and a channel for dead letters, which a
        partition must not lack because a share group was the first to read it.
        """
        found = _of_queue({name: value_of(self._defaults, name) for name in OF_QUEUES})

        async def copy(channel: Channel, _index: int) -> None:
            for queue in (await self._ask(ListQueues(**_queue_fields(channel, group)))).queues:
                found.update(
                    {name: getattr(queue, name) for name in QueueSettings.__struct_fields__}
                )

        await self._in_partitions(topic, vcid, copy, [0])
        return found

    async def _in_partitions(
        self,
        topic: str,
        vcid: int,
        work: Callable[[Channel, int], Awaitable[None]],
        indexes: Container[int] | None = None,
    ) -> None:
        """Do the work in the partitions that have these indexes, or in all. Raises: KafkaRefusal."""
        channels = await self._topics.channels(topic)
        if not channels or channels[0].vcid != vcid:
            raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"topic {topic!r} was deleted")
        chosen = [index for index in range(len(channels)) if indexes is None or index in indexes]
        await in_waves(lambda index: work(channels[index], index), chosen, PARTITIONS_AT_ONCE)

    async def _ask[Reply](self, request: Request[Reply]) -> Reply:
        pchannel = request.pchannel  # type: ignore[attr-defined]  # all of these have one
        try:
            return await ask_owner(self._env, pchannel, request, "manage a share group")
        except WoodpeckerError as error:
            raise refused_by(error) from error


def _queue_fields(channel: Channel, group: str) -> dict[str, Any]:
    return {"pchannel": channel.pchannel, "vcid": channel.vcid, "name": group}


def _of_queue(settings: Mapping[str, str]) -> dict[str, Any]:
    """Translate a group's settings into those of a queue."""
    lock, limit, isolation = map(settings.get, (LOCK_MS, DELIVERY_LIMIT, ISOLATION))
    values = {
        "ack_wait_ms": None if lock is None else int(lock),
        "max_deliveries": None if limit is None else int(limit),
        "is_committed": None if isolation is None else isolation == READ_COMMITTED,
    }
    return {name: value for name, value in values.items() if value is not None}


def _start(start: int) -> Start:
    if start >= 0:
        return Start(form=StartForm.TIME, value=start * 1000)
    return Start(form=StartForm.EARLIEST if start == EARLIEST else StartForm.LATEST)
