"""Finds the native readers of a topic, which Kafka's protocol cannot show to a mirror."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Corrupt, OutOfRange, WoodpeckerError
from woodpecker.kafka.backend.refusals import refused_by
from woodpecker.kafka.backend.topics import ANSWER_MS, ChannelTopics
from woodpecker.streaming.client.connection.lanes import Lanes
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.read_points import read_points
from woodpecker.streaming.client.replicas.descriptions import describe_replicas
from woodpecker.streaming.client.subscriptions.admin import SubscriptionAdmin
from woodpecker.streaming.codec.records import BROADCASTS, broadcast
from woodpecker.streaming.core.channels.broadcasts import is_repeatable_in
from woodpecker.streaming.core.mirror.source import ReplicaKey
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import Channel, CursorState

PARTITIONS_AT_ONCE = 64
# A filter may have to pass over a long backlog before it finds a message.
SEARCH_S = 5.0


class NativeReaders:
    """Asks the coordinator and the leaders. Every method can raise KafkaRefusal."""

    def __init__(self, env: Environment, topics: ChannelTopics, records: StreamRecords) -> None:
        self._env = replace(env, timeout_ms=min(env.timeout_ms, ANSWER_MS))
        self._topics = topics
        self._records = records

    async def saved_replicas(self, topic: str) -> Sequence[ReplicaKey]:
        """Return the replicas that have snapshots. The name "" stands for unreadable records."""
        try:
            replicas = await describe_replicas(self._env, topic)
        except WoodpeckerError as error:
            raise refused_by(error) from error
        return [(one.name, one.partition) for one in replicas if one.snapshots or not one.name]

    async def unfinished_subscriptions(self, topic: str) -> int:
        """Count the subscriptions and queues that have messages left, apart from share groups."""
        lanes = Lanes(self._env)

        async def look(channel: Channel) -> list[str]:
            admin = SubscriptionAdmin(self._env, lanes.consume(channel.pchannel), channel)
            queues = [
                queue.name
                for queue in await admin.queues("")
                if queue.holds and queue.waiting + queue.running + queue.delayed + queue.rejected
            ]
            return queues + [one.cursor for one in await admin.states() if await _lags(admin, one)]

        try:
            found = await in_pool(look, await self._topics.channels(topic), PARTITIONS_AT_ONCE)
        except WoodpeckerError as error:
            raise refused_by(error) from error
        finally:
            await lanes.close()
        return len({name for names in found for name in names})

    async def is_finished(self, topic: str) -> bool:
        """Return whether the topic takes no more messages."""
        first, *_ = await self._topics.channels(topic)
        try:
            (point,) = await read_points(self._env, [first])
        except WoodpeckerError as error:
            raise refused_by(error) from error
        return point.is_finished

    async def has_broadcast_keys(self, topic: str) -> bool:
        """Return False only if no caller's key is known to stand for a broadcast to the topic."""
        names = {channel.name for channel in await self._topics.channels(topic)}
        after = ""
        try:
            async with asyncio.timeout(SEARCH_S):
                while page := await self._records.page(BROADCASTS, start_after=after):
                    if any(is_repeatable_in(stored.record, names) for stored in page):
                        return True
                    after = broadcast(page[-1].record.id).path.removeprefix(BROADCASTS.prefix)
        except TimeoutError:
            return True
        except WoodpeckerError as error:
            raise refused_by(error) from error
        return False


async def _lags(admin: SubscriptionAdmin, state: CursorState) -> bool:
    """Return False only if a subscription is known to have acknowledged everything."""
    end = await admin.end()
    try:
        async with asyncio.timeout(SEARCH_S):
            return state.done < end and await admin.has_between(state, end)
    except TimeoutError, OutOfRange, Corrupt:
        return True
