"""Rounds keep up with a flood on the model of the distant bucket, without reading the log again.

All sizes and rates are a fraction of the real ones, but an object of the archive takes as long to
upload as a real one.
"""

import asyncio
import math
from contextlib import asynccontextmanager
from dataclasses import replace
from statistics import median

import pytest
from tests.tiers import first_in_ci

from woodpecker.bench.distant import kafka
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.codec.slices import SliceWriter
from woodpecker.streaming.core.archive import overlap, pacing, timing
from woodpecker.streaming.node.archive.pace import ArchivePace
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time, run

pytestmark = pytest.mark.deep

SCALE = 256
DISTANCE = Distance(put_ms=60)


class Flood:
    """A service with one log, and what its rounds have done."""

    def __init__(self, scale):
        self.scale, self.objects, self.reserved = scale, [], []

    async def send(self, *, mb_s, seconds, batch_bytes=8_000, partitions=32):
        """Send to each partition in turn. The rate is the real one."""
        await self.service.context.topics.create("flood", partitions, {})
        for index in range(partitions):
            partition = await self.service.context.partitions.open("flood", index)
        self.leader = partition._leader
        data = pack([Record(0, 0, None, bytes(batch_bytes))], base_offset=0)
        frames = [kafka.produce_request("flood", index, data) for index in range(partitions)]
        count = int(mb_s * 1e6 / self.scale * seconds / batch_bytes)
        now, begun = asyncio.get_running_loop().time, asyncio.get_running_loop().time()
        for number in range(count):
            await self.service.producer.send(frames[number % partitions])
            if (ahead_s := begun + number / count * seconds - now()) > 0.01:
                await asyncio.sleep(ahead_s)
        await asyncio.sleep(1)
        assert len(self.service.producer.latencies) == count
        self.figures = self.leader.archive.figures
        assert self.figures.copied_bytes > 0


@asynccontextmanager
async def a_flood(monkeypatch, *, scale=SCALE, tail_objects=16, distance=DISTANCE):
    bucket, flood, write = ModelBucket(distance), Flood(scale), ArchiveStore.write

    async def write_slowly(store, new, pace):
        line = flood.leader.context.budget.memory.archiving
        flood.objects.append(new)
        flood.reserved.append((line.held_bytes, line.used_bytes))
        await asyncio.sleep(bucket.distance.transfer_s(new.size_bytes * scale))
        await write(store, new, pace)

    chosen = replace(
        DEFAULTS,
        pchannels=1,
        archive_object_bytes=DEFAULTS.archive_object_bytes // scale,
        archive_block_bytes=DEFAULTS.archive_block_bytes // scale,
        tail_bytes=tail_objects * DEFAULTS.archive_object_bytes // scale,
    )
    monkeypatch.setattr(ArchiveStore, "write", write_slowly)
    monkeypatch.setattr(kafka, "settings_for", lambda _: chosen)
    async with kafka.service_on(bucket) as flood.service:
        yield flood


@on_virtual_time
async def test_a_sudden_flood_is_copied_from_memory(monkeypatch):
    async with a_flood(monkeypatch) as flood:
        await flood.send(mb_s=550, seconds=5)
        assert flood.figures.reread_bytes == 0


@pytest.mark.parametrize(
    ("module", "name", "value"),
    first_in_ci(
        1,
        [
            (pacing, "MOST_UPLOADS", pacing.USUAL_UPLOADS),
            (pacing, "first_uploads", lambda **_: 1),
            (timing, "LOOKS_PER_OBJECT", 0.01),
        ],
    ),
    ids=["with eight uploads", "with a slow start", "looking by the clock"],
)
@on_virtual_time
async def test_slower_rounds_read_a_sudden_flood_from_the_log(monkeypatch, module, name, value):
    monkeypatch.setattr(module, name, value)
    async with a_flood(monkeypatch) as flood:
        await flood.send(mb_s=550, seconds=5)
        assert flood.figures.reread_bytes > 0


@on_virtual_time
async def test_a_round_waits_for_followers_only_while_memory_has_its_messages(monkeypatch):
    # Three seconds of this flood are more rounds than that, and the tail buffer has fewer.
    monkeypatch.setattr(overlap, "MOST_ROUNDS", 28)
    async with a_flood(monkeypatch) as flood:
        await flood.send(mb_s=400, seconds=6)
        assert flood.figures.reread_bytes == 0


async def reread_with_a_small_tail_buffer(monkeypatch, seed):
    add, rest, worked_s = SliceWriter.add, ArchivePace.rest, [0.0]

    # Small messages cost this much CPU time, for which sleeping stands on virtual time.
    def add_slowly(writer, entry):
        worked_s[0] += entry.size_bytes * SCALE / 1e9 * 12
        return add(writer, entry)

    async def work_and_rest(pace):
        spent_s, worked_s[0] = worked_s[0], 0.0
        await asyncio.sleep(spent_s)
        await rest(pace)

    monkeypatch.setattr(SliceWriter, "add", add_slowly)
    monkeypatch.setattr(ArchivePace, "rest", work_and_rest)
    async with a_flood(monkeypatch, tail_objects=3, distance=replace(DISTANCE, seed=seed)) as flood:
        await flood.send(mb_s=50, seconds=20, batch_bytes=4_000)
        return flood.figures.reread_bytes


@pytest.mark.slow
def test_copying_hurries_before_a_small_tail_buffer_loses_its_messages():
    # One slow upload is enough to lose some, so this compares the sums of several runs.
    def reread_bytes(time_left_ms, seed):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pacing, "time_left_ms", time_left_ms)
            return run(reread_with_a_small_tail_buffer(patch, seed))

    paced = [reread_bytes(pacing.time_left_ms, seed) for seed in range(8)]
    by_debt_alone = [reread_bytes(lambda *_: math.inf, seed) for seed in range(8)]
    assert 0 in paced
    assert sum(paced) < sum(by_debt_alone) / 2


@pytest.mark.parametrize(("tail_objects", "has_blocks"), [(16, True), (6, False)])
@on_virtual_time
async def test_many_partitions_get_larger_rounds_if_memory_allows(
    monkeypatch, tail_objects, has_blocks
):
    async with a_flood(monkeypatch, scale=32, tail_objects=tail_objects) as flood:
        await flood.send(mb_s=100, seconds=4, batch_bytes=3_000, partitions=256)
        settings = flood.leader.settings
        slices = [one.size_bytes for new in flood.objects for _, one in new.slices]
        assert (median(slices) >= settings.archive_block_bytes) == has_blocks
        assert max(new.size_bytes for new in flood.objects) < 1.05 * settings.archive_object_bytes
        assert flood.figures.reread_bytes == 0


@on_virtual_time
async def test_a_round_that_uploads_keeps_only_the_memory_that_it_has_filled(monkeypatch):
    async with a_flood(monkeypatch) as flood:
        await flood.send(mb_s=300, seconds=3)
        assert any(0 < held_bytes == used_bytes for held_bytes, used_bytes in flood.reserved)
        assert not flood.leader.context.budget.memory.archiving.held_bytes


@pytest.mark.parametrize(
    ("took_ms", "is_local", "uploads"),
    [
        (500, False, [2, 4, 7, 10, 13, 16, 16, 16]),
        (500, True, [2, 3, 4, 5, 6, 7, 8, 8]),
        (3_000, False, [11, 10, 9, 8, 8]),
        (6_000, False, [16, 8, 4, 2, 1, 1]),
    ],
)
def test_only_quick_uploads_to_a_bucket_go_beyond_the_usual_number(took_ms, is_local, uploads):
    following = [pacing.uploads_after(one, took_ms, is_local=is_local) for one in uploads[:-1]]
    assert following == uploads[1:]


def test_an_eviction_that_is_long_past_makes_nobody_hurry():
    assert pacing.time_left_ms([1_000, 9_500, 12_000], 10_000) == -500
    assert pacing.time_left_ms([1_000], 10_000) == math.inf
