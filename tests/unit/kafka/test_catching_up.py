"""A consumer that is far behind reads the log from the bucket about once."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch, service_on
from tests.unit.kafka.test_fetch import fetch

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import run_model
from woodpecker.streaming import standalone
from woodpecker.streaming.codec.kafka_records import read_head
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.core.read.tail_buffer import TailBuffer
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.read import runs
from woodpecker.testing.virtual import on_virtual_time

PARTITIONS, BATCHES = 32, 1_200
DATA = batch(bytes(16 << 10))


@pytest.fixture(autouse=True)
def small_runs(monkeypatch):
    """Give a small log the proportions of a large one."""
    monkeypatch.setattr(runs, "RUN_BYTES", 128 << 10)
    monkeypatch.setattr(runs, "CACHE_BYTES", 3 << 20)
    monkeypatch.setattr("woodpecker.streaming.core.read.marks.APART_BYTES", 64 << 10)


async def fill(service, partitions=PARTITIONS):
    """Write keyed batches, and return how many each partition got."""
    client, rng, ends = service.connect(), random.Random(1), [0] * partitions
    await client.create("t", partitions=partitions)
    clients = [service.connect() for _ in range(8)]
    for _ in range(BATCHES // len(clients)):
        indexes = [rng.randrange(partitions) for _ in clients]
        await asyncio.gather(
            *map(lambda one, at: one.produce("t", DATA, at), clients, indexes, strict=False)
        )
        for index in indexes:
            ends[index] += 1
    return ends


def after_a_restart(work, partitions=PARTITIONS):
    """Run ``work(bucket, client, ends)`` when all batches are in the log and none is in memory."""

    async def whole(bucket):
        async with bucket.connect(background=False) as store:
            async with service_on(store) as service:
                ends = await fill(service, partitions)
            async with service_on(store) as service:
                return await work(bucket, service.connect(), ends)

    return run_model(whole)


async def catch_up(client, offsets, ends, **options):
    while any(offset < ends[index] for index, offset in offsets.items()):
        for one in await fetch(client, offsets, wait_ms=500, **options):
            assert not one.error_code
            data = memoryview(one.records[0])
            for begin in range(0, len(data), len(DATA)):
                assert read_head(data[begin:]).base_offset == offsets[one.partition_index]
                offsets[one.partition_index] += 1


@pytest.mark.deep
@pytest.mark.parametrize(("partitions", "followed"), [(8, 1), (8, 8), (64, 64)])
def test_the_log_is_read_about_once(partitions, followed):
    async def work(bucket, client, ends):
        before = bucket.traffic()
        await catch_up(client, dict.fromkeys(range(followed), 0), ends)
        return (bucket.traffic() - before).bytes["get"]

    assert 0.8 < after_a_restart(work, partitions) / (BATCHES * len(DATA)) < 1.5


@pytest.mark.deep
def test_small_fetches_read_the_log_about_once_with_the_smallest_cache(monkeypatch):
    monkeypatch.undo()
    settings = replace(standalone.BUCKET_SETTINGS, tail_bytes=1 << 20)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)

    async def work(bucket, client, ends):
        before = bucket.traffic()
        await catch_up(client, {0: 0}, ends, partition_max_bytes=4 * len(DATA))
        return (bucket.traffic() - before).bytes["get"]

    assert 0.8 < after_a_restart(work, 1) / (BATCHES * len(DATA)) < 1.5


@pytest.mark.deep
def test_a_consumer_near_the_end_of_a_slow_log_reads_few_blocks_after_a_move(monkeypatch):
    monkeypatch.undo()
    blocks = 400

    async def whole(bucket):
        async with bucket.connect(background=False) as store:
            async with service_on(store) as service:
                client = service.connect()
                await client.create("t", partitions=2)
                for _ in range(blocks):
                    await client.produce("t", batch(b"small"), 0)
            async with service_on(store) as service:
                client = service.connect()
                await fetch(client, {0: blocks})
                before = bucket.traffic()
                (found,) = await fetch(client, {0: blocks - 3}, wait_ms=5_000)
                assert read_head(found.records[0]).base_offset == blocks - 3
                return (bucket.traffic() - before).requests["get"]

    assert run_model(whole) < blocks // 10


@pytest.mark.deep
def test_a_partition_waits_only_for_one_that_is_close_and_not_forever(monkeypatch):
    monkeypatch.setattr("woodpecker.kafka.backend.catch_up.MOST_WAITS", 3)
    # A run has 8 to 16 batches here, and the far partition must be far in either case.
    monkeypatch.setattr("woodpecker.kafka.backend.catch_up.INDEPENDENT_RUNS", 40)

    async def work(_bucket, client, ends):
        stuck = {0: 0, 1: ends[1] // 5, 2: ends[2] - 5}
        return [[any(one.records) for one in await fetch(client, stuck)] for _ in range(5)]

    behind, close, far = zip(*after_a_restart(work, 4), strict=True)
    assert all(behind)
    assert all(far)
    assert close == (False, False, False, True, True)


@pytest.mark.deep
def test_the_first_fetch_reads_no_record_of_its_partitions(monkeypatch):
    load, paths = StreamRecords.load, []

    async def counted(records, key, *more, **options):
        paths.append(key.path)
        return await load(records, key, *more, **options)

    async def work(_bucket, client, ends):
        monkeypatch.setattr(StreamRecords, "load", counted)
        assert [one.high_watermark for one in await fetch(client, ends)] == ends

    after_a_restart(work, 64)
    assert not [path for path in paths if path.startswith(VCHANNELS.prefix)]


@pytest.mark.deep
@on_virtual_time
async def test_each_partition_finds_its_batches_in_the_tail_buffer_without_a_scan(monkeypatch):
    looked_at, real = [], TailBuffer.read
    async with a_service() as service:
        ends = await fill(service)
        monkeypatch.setattr(TailBuffer, "read", lambda *args: looked_at.append(1) or real(*args))
        await catch_up(service.connect(), dict.fromkeys(range(PARTITIONS), 0), ends)
    assert not looked_at


@pytest.mark.deep
def test_the_small_blocks_that_several_leaders_have_left_are_read_in_few_round_trips():
    lives, blocks, trip_ms = 3, 300, 25

    async def whole(bucket):
        for life in range(lives):
            async with bucket.connect() as store, service_on(store) as service:
                client = service.connect()
                if not life:
                    await client.create("t", partitions=4)
                for number in range(blocks):
                    assert not (await client.produce("t", DATA, number % 4)).error_code
        async with bucket.connect() as store, service_on(store) as service:
            before, began_ms = bucket.traffic(), bucket.runtime.monotonic_ms()
            ends = [lives * blocks // 4] * 4
            await catch_up(service.connect(), dict.fromkeys(range(4), 0), ends)
            trips = (bucket.runtime.monotonic_ms() - began_ms) / trip_ms
            return trips, (bucket.traffic() - before).requests["get"]

    trips, gets = run_model(whole, Distance(put_ms=60, get_ms=trip_ms, sigma=0))
    assert lives * blocks <= gets < 1.2 * lives * blocks
    assert trips < lives * blocks / 16
