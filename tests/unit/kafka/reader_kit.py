"""Every kind of reader of the topic "t". Each returns once it has reached the message ``LAST``."""

import asyncio
import itertools
from functools import partial

from tests.unit.kafka.batch_kit import batch_of, record
from tests.unit.kafka.service_kit import a_service
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, said

import woodpecker as wp
from woodpecker.kafka.batches import Connection, NewBatch
from woodpecker.streaming.client.read.iceberg_source import ChannelTopic
from woodpecker.streaming.codec.kafka_records import read_head

LAST, LAST_MS = b"the last message", 1_500
ONLY_LAST = wp.Where(key=LAST)
ACCEPT = 1
_names = (f"reader-{number}" for number in itertools.count())


async def plant(service, data, number=0):
    """Write a batch without the checks of Produce, as an earlier release or a mirror may have."""
    head, partition = read_head(data), await service.context.partitions.open("t", number)
    await partition.produce(NewBatch(data, head.span, head.newest_ms), Connection())


async def finish(service):
    last = batch_of([record(0, LAST, LAST)], base_ms=LAST_MS, newest_ms=LAST_MS)
    answer = await service.connect().produce("t", last)
    assert not answer.error_code
    return answer.base_offset


async def consumer(service, **options):
    channel, offsets = await service.native.open_channel("t"), []
    async with channel.consume(**options) as messages:
        async for message in messages:
            assert not offsets or message.offset > offsets[-1]
            offsets.append(message.offset)
            if message.payload == LAST:
                return offsets
    raise AssertionError("the consumer has ended before the last message")


async def subscriber(service, **options):
    channel, offsets = await service.native.open_channel("t"), []
    async with channel.subscribe(next(_names), **options) as messages:
        async for message in messages:
            offsets.append(message.offset)
            await messages.ack(message)
            if message.payload == LAST:
                return offsets
    raise AssertionError("the subscription has ended before the last message")


async def table(service):
    channel, offsets = await service.native.open_channel("t"), []
    async for rows in channel.to_arrow():
        offsets += rows["offset"].to_pylist()
    assert rows["payload"][-1].as_py() == LAST
    return offsets


async def rows_for_sink(service, start=None):
    """Yield the rows that an Iceberg sink gets, each time with the position that it may commit."""
    channel = await service.native.open_channel("t")
    topic = ChannelTopic(channel._env, channel._lanes, channel._layout)
    (end,) = await topic.ends()
    start = start or await topic.after_time(0, 0)
    async for rows, position in topic.read(0, start, end, None):
        yield rows.fixed, position


async def sink(service):
    return [at async for rows, _ in rows_for_sink(service) for at in rows["offset"].to_pylist()]


async def share_group(service):
    client, name = service.connect(), next(_names)
    end = (await service.context.partitions.open("t", 0)).end
    assert not (await configure(client, EARLIEST, name)).error_code
    member, locked, offsets = Sharer(client, group=name), [], []
    while end - 1 not in offsets[-1:]:
        await member.heartbeat()
        answer = await member.fetch(*[said(*ends, ACCEPT) for ends in locked], max_records=5_000)
        partitions = [one for topic in answer.responses for one in topic.partitions]
        locked = [
            (one.first_offset, one.last_offset) for p in partitions for one in p.acquired_records
        ]
        offsets += [at for first, last in locked for at in range(first, last + 1)]
        await asyncio.sleep(0 if locked else 0.01)
    return offsets


async def search_by_time(service):
    client = service.connect()
    found = [await client.offset("t", time_ms) for time_ms in (LAST_MS, 0)]
    assert all(not one.error_code and one.offset >= 0 for one in found)
    return [one.offset for one in found]


async def fetcher(service):
    partition = await service.context.partitions.open("t", 0)
    offset = await partition.start_offset()
    while offset < partition.end:
        for one in (await partition.fetch(offset, 1 << 20, 1_000)).batches:
            offset = one.base_offset + one.count
    return [offset - 1]


async def load_arrow():
    """Read a small table, so that no later figure includes the imports of pyarrow."""
    async with a_service() as service:
        await service.connect().create("t")
        await finish(service)
        await table(service)


# These get every message, and must agree on the offsets.
COMPLETE = {
    "consumer": consumer,
    "consumer with an end": partial(consumer, end="tail"),
    "subscription": subscriber,
    "worker": partial(subscriber, shared=True),
    "table": table,
    "Iceberg sink": sink,
}
READERS = COMPLETE | {
    "consumer with a filter": partial(consumer, where=ONLY_LAST),
    "worker with a filter": partial(subscriber, shared=True, where=ONLY_LAST),
    "worker in key order": partial(subscriber, shared=True, ordered="key"),
    "share group": share_group,
    "search by time": search_by_time,
    "Fetch": fetcher,
}
