"""The value "asked" of the choice "newest"."""

import asyncio

from tests.combinations.day.clients.base import Client
from tests.combinations.day.feature import Feature
from tests.combinations.day.merged_calls import _connect
from tests.combinations.day.topics import TOPIC

COUNT = 7


class Newest(Feature):
    """The topic's newest messages and its description agree with a read of all of it."""

    def check(self, day):
        asyncio.run(_compare(Client(day.service, day.user)))


async def _all_of(channel):
    found = []
    for number in range(channel.partitions):
        part = channel.partition(number)
        async with part.consume(end=await part.read_point(stable=True)) as messages:
            found += [one async for one in messages]
    return sorted(found, key=lambda one: (one.tick, one.partition_number))


async def _compare(driver):
    async with _connect(driver) as client:
        channel = await client.open_channel(TOPIC)
        before, after = None, [one.id for one in await _all_of(channel)]
        # Retention and compaction may remove messages between the reads.
        while before != after:
            newest = await channel.last(COUNT)
            (described,) = await client.describe_channels(TOPIC, limit=1)
            before, after = after, [one.id for one in await _all_of(channel)]
    assert [one.id for one in newest] == after[-COUNT:]
    assert (described.name, described.partitions) == (TOPIC, channel.partitions)
    assert described.messages >= len(after)
    assert described.last_message_at or not after
