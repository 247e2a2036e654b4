"""A copier for tests, and batches as a Kafka broker would give them to it."""

import struct

from crc32c import crc32c

from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.streaming.codec.kafka_compression import compressing
from woodpecker.streaming.codec.kafka_records import HEAD, Record, pack
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import MirrorSource
from woodpecker.streaming.requests import CreateChannel
from woodpecker.streaming.requests.mirror import CopiedRange

SOURCE = MirrorSource(servers="kafka-1:9092", topic_id="the topic's id")
LEADER_EPOCH = 500


def source_batch(base, span, records, attributes=0):
    """Return the batch of an idempotent producer, of which compaction has left ``records``."""
    plain = pack(records, base_offset=base, leader_epoch=LEADER_EPOCH)
    packed = b"".join(compressing(attributes & 7, plain[HEAD.size :]))
    data = bytearray(plain[: HEAD.size] + packed)
    struct.pack_into(">i", data, 8, len(data) - 12)
    struct.pack_into(">hi", data, 21, attributes, span - 1)
    struct.pack_into(">qhi", data, 43, 77, 0, 0)
    struct.pack_into(">I", data, 17, crc32c(bytes(data[21:])))
    return bytes(data)


def batch(base, shape, attributes=0):
    """Return a batch with a record for each x in ``shape``. Its key and value are its offset."""
    texts = {at: b"%d" % (base + at) for at, sign in enumerate(shape) if sign == "x"}
    records = [Record(at, 1_000 + at, text, text) for at, text in texts.items()]
    return source_batch(base, len(shape), records, attributes)


class Copier:
    """Fills one topic."""

    def __init__(self, client, name):
        self.mirrors, self.name = Mirrors(client.environment), name

    async def create(self, **options):
        await self.mirrors.create(CreateChannel(name=self.name, request="", **options), SOURCE)
        return self

    async def parts(self):
        (topic,) = (one for one in await self.mirrors.topics() if one.name == self.name)
        return await self.mirrors.partitions(topic)

    async def states(self):
        return await self.mirrors.describe(await self.parts())

    async def append(self, first, end, *batches, partition=0, **more):
        part = (await self.parts())[partition]
        copied = CopiedRange(vcid=part.vcid, expected_end=first, end=end, batches=batches, **more)
        (state,) = await self.mirrors.append([(part, copied)])
        return state

    async def commit(self, group, offset, *, partition=0, seen=None):
        """Copy a group's offset, and return the one that it has here afterwards."""
        part = (await self.parts())[partition]
        seen = seen or await self.mirrors.group(group, [part])
        offsets = [(part, Committed(offset=offset, leader_epoch=LEADER_EPOCH, metadata=""))]
        return (await self.mirrors.commit(seen, offsets)).offsets.get(part.vcid, -1)

    async def promote(self, ends):
        return await self.mirrors.promote((await self.parts())[0], ends)

    async def revert(self, **options):
        return await self.mirrors.revert((await self.parts())[0], SOURCE, **options)
