"""Segments in a bucket whose listings lag, as those of COS do, or always begin at the first key."""

import pytest
from tests.kit.conformance.segment_log import TAKER, FakeLog, payloads_of, read

from woodpecker.log.formats import keys
from woodpecker.log.segments.object.store import ObjectSegments
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Lagging(MemoryObjectStore):
    """Omits the ``hidden`` keys from listings, and counts listings and HEAD requests."""

    hidden = frozenset()
    listings = heads = 0

    async def list(self, prefix, *, start_after=""):
        self.listings += 1
        async for page in super().list(prefix, start_after=start_after):
            yield [info for info in page if info.key not in self.hidden]

    async def head(self, key):
        self.heads += 1
        return await super().head(key)


async def written(count):
    """Return a log, its open segment with ``count`` blocks, and another client's view of both."""
    runtime, bucket, log = VirtualRuntime(), MemoryBucket(), FakeLog()
    segment = await log.open(ObjectSegments(MemoryObjectStore(bucket), runtime))
    for number in range(count):
        await segment.append(b"%d" % number)
    objects = Lagging(bucket)
    return log, segment, objects, ObjectSegments(objects, runtime)


@pytest.mark.parametrize("hidden", [range(100), range(97, 100), [0, 50]])
@on_virtual_time
async def test_blocks_that_are_not_listed_yet_are_read_and_counted(hidden):
    log, segment, objects, other = await written(100)
    objects.hidden = {keys.block(log.log_id, 0, number) for number in hidden}
    assert await other.source(log.ref()).visible_end() == 100
    blocks = await read(other, log.ref())
    assert payloads_of(blocks) == [b"%d" % number for number in range(100)]
    log.take_over()
    recovered = await other.recover(log.ref(), token=TAKER)
    assert recovered.bytes == sum(block.header.size_bytes for block in blocks)
    await segment.writer.abandon()


@on_virtual_time
async def test_a_follower_asks_for_new_blocks_by_name():
    log, segment, objects, other = await written(5)
    source = other.source(log.ref())
    assert len([block async for block in source.blocks(0)]) == 5
    objects.listings = objects.heads = 0
    for seq in range(5, 25):
        await segment.append(b"x")
        assert len([block async for block in source.blocks(seq)]) == 1
    assert (objects.listings, objects.heads) == (0, 40)
    await segment.writer.abandon()


@on_virtual_time
async def test_a_follower_that_is_far_behind_lists_instead():
    log, segment, objects, other = await written(1)
    source = other.source(log.ref())
    assert await source.visible_end() == 1
    for _ in range(500):
        await segment.append(b"x")
    objects.listings = objects.heads = 0
    assert await source.visible_end() == 501
    assert objects.listings == 1
    assert objects.heads < 100
    await segment.writer.abandon()


@on_virtual_time
async def test_blocks_behind_a_gap_do_not_count():
    log, segment, objects, other = await written(1)
    source = other.source(log.ref())
    assert await source.visible_end() == 1
    for _ in range(8):
        await segment.append(b"x")
    await objects.delete([keys.block(log.log_id, 0, 4)])
    assert await source.visible_end() == 4
    await segment.writer.abandon()
