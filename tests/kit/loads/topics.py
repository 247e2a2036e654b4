"""What many topics and partitions cost on the model of the distant bucket."""

import asyncio
import gc
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from tests.kit.loads.kafka import WARM_UP_S

from woodpecker.base.host.machine import rss_mb
from woodpecker.base.runtime.waves import in_waves
from woodpecker.bench.distant.kafka import ModelService, produce_request, service_on
from woodpecker.bench.distant.members import PAYLOAD, three_members
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.bench.distant.topics import PARTITIONS_AT_ONCE, send_to_each, topic_names
from woodpecker.errors import Unavailable
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.settings import DEFAULTS

PARTITIONS_A_TOPIC = 100
# Messages are archived, and their log is trimmed, in the first minutes after they were sent.
SETTLE_S, IDLE_S = 600.0, 300.0


async def requests_against_one_topic(bucket: ModelBucket, *, topics: int = 1000) -> float:
    """Compare the bucket requests of a new Kafka producer on one topic and on many.

    The result is 1 if one message to each topic costs no more than as many to a single topic.
    """
    async with service_on(bucket) as service:
        single, *names = topic_names(1 + topics)
        await service.native.create_channels([single, *names])
        least = await _requests_to_produce(bucket, service, [single] * topics)
        return least / await _requests_to_produce(bucket, service, names)


async def _requests_to_produce(
    bucket: ModelBucket, service: ModelService, names: Sequence[str]
) -> int:
    before, producer = bucket.traffic(), service.producer
    expected = len(producer.latencies) + len(names)
    batch = pack([Record(0, 0, None, PAYLOAD)], base_offset=0)
    await service.context.topics.find(sorted(set(names)))
    for name in names:
        await producer.send(produce_request(name, 0, batch))
    while len(producer.latencies) < expected:
        await asyncio.sleep(WARM_UP_S)
        producer.check()
    return (bucket.traffic() - before).requests.total()


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionCosts:
    """What three members needed for a number of partitions.

    Attributes:
        create_s: the virtual time to create them.
        restart_s: the virtual time from a restart until each has taken a message.
        cpu_s: the CPU time of the whole run, with the client and the model.
        allocations: the number of Python's memory blocks that the idle members hold.
        rss_mb: the memory of the whole process at that time.
        idle_requests_s: the requests a second of the idle members.
    """

    create_s: float
    restart_s: float
    cpu_s: float
    allocations: int
    rss_mb: float
    idle_requests_s: float


async def partition_costs(bucket: ModelBucket, *, topics: int) -> PartitionCosts:
    """Create topics, restart the members, send a message to every partition, and fall idle."""
    names, now = topic_names(topics), asyncio.get_running_loop().time
    cpu_s, allocations = time.thread_time(), _allocations()
    async with three_members(bucket, DEFAULTS) as client:
        begin = now()
        create = partial(client.create_channel, partitions=PARTITIONS_A_TOPIC)
        await in_waves(create, names, PARTITIONS_AT_ONCE // PARTITIONS_A_TOPIC)
        create_s = now() - begin
    begin = now()
    async with three_members(bucket, DEFAULTS) as client:
        await send_to_each(client, names, PARTITIONS_A_TOPIC)
        restart_s = now() - begin
        if await client.list_channels() != names:
            raise Unavailable("the restarted members do not list the topics that were created")
        await asyncio.sleep(SETTLE_S)
        before = bucket.traffic()
        await asyncio.sleep(IDLE_S)
        return PartitionCosts(
            create_s=create_s,
            restart_s=restart_s,
            cpu_s=time.thread_time() - cpu_s,
            allocations=_allocations() - allocations,
            rss_mb=rss_mb(),
            idle_requests_s=(bucket.traffic() - before).requests.total() / IDLE_S,
        )


def _allocations() -> int:
    gc.collect()
    return sys.getallocatedblocks()
