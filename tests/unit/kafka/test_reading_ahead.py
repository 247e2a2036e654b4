"""A consumer that is behind reads only its own slices, many at a time and within the memory budget."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import service_on
from tests.unit.kafka.test_catching_up import DATA, catch_up
from tests.unit.kafka.test_fetch import fetch

from woodpecker.bench.distant.catch_up import read_natively
from woodpecker.bench.distant.model import run_model
from woodpecker.errors import Unavailable
from woodpecker.streaming import standalone
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.read import slices
from woodpecker.streaming.node.read_points import read_point
from woodpecker.streaming.requests import GetReadPoint

BATCHES, CHUNK_BYTES = 512, 32 << 10


class Reads:
    """Counts the consumers' requests for slices, and the most that were under way or in memory."""

    def __init__(self, monkeypatch, service):
        self.size_bytes = self.running = self.most_running = self.most_memory = self.failures = 0
        self.count = self.running_bytes = self.most_running_bytes = 0
        read, budget = ArchiveStore.read_parts, service.node._context.budget

        async def counted(store, *wanted):
            self.count += 1
            self.running_bytes += wanted[2]
            self.most_running_bytes = max(self.most_running_bytes, self.running_bytes)
            self.running += 1
            self.most_running = max(self.most_running, self.running)
            self.most_memory = max(self.most_memory, budget.size_bytes)
            try:
                data = await read(store, *wanted)
            finally:
                self.running -= 1
                self.running_bytes -= wanted[2]
            if self.failures:
                self.failures -= 1
                raise Unavailable("the bucket is away")
            self.size_bytes += sum(map(len, data))
            return data

        monkeypatch.setattr(ArchiveStore, "read_parts", counted)


@pytest.fixture
def archived(monkeypatch):
    """Runs ``work(service, reads, ends)`` on an archived topic, with the proportions of a large one."""
    monkeypatch.setattr(slices, "CHUNK_BYTES", CHUNK_BYTES)

    def run(work, partitions, tail_bytes=32 << 20, slice_chunks=3, **more):
        settings = replace(
            standalone.BUCKET_SETTINGS,
            tail_bytes=tail_bytes,
            archive_block_bytes=CHUNK_BYTES // 2,
            archive_slice_bytes=slice_chunks * CHUNK_BYTES,
            **more,
        )
        monkeypatch.setattr(standalone, "settings_for", lambda _: settings)

        async def fill(service, index):
            client = service.connect()
            for _ in range(BATCHES // partitions):
                assert not (await client.produce("t", DATA, index)).error_code

        async def whole(bucket):
            async with bucket.connect(background=False) as store, service_on(store) as service:
                await service.connect().create("t", partitions=partitions)
                await asyncio.gather(*(fill(service, index) for index in range(partitions)))
                await asyncio.sleep(180)
                reads = Reads(monkeypatch, service)
                await work(service, reads, [BATCHES // partitions] * partitions)
                return reads

        return run_model(whole)

    return run


@pytest.mark.deep
@pytest.mark.parametrize("is_native", [False, True])
def test_one_partition_is_read_once_and_across_the_borders_of_slices(archived, is_native):
    async def work(service, _, ends):
        if is_native:
            await read_natively((await service.native.open_channel("t")).partition(0))
        else:
            await catch_up(service.connect(), {0: 0}, ends)
        info = (await service.native.open_channel("t")).partition(0)._info
        leader = service.node.leader_of(info.pchannel)
        point = await read_point(leader, GetReadPoint(pchannel=info.pchannel, vcid=info.vcid))
        assert point.read_bytes == point.own_bytes > ends[0] * len(DATA)

    reads = archived(work, 8)
    assert 1 <= reads.size_bytes / (BATCHES // 8 * len(DATA)) < 1.05
    assert reads.most_running_bytes > 12 * CHUNK_BYTES
    assert reads.most_running <= slices.WIDEST_WINDOW + 2


@pytest.mark.deep
def test_slices_of_a_block_are_fetched_many_at_a_time(archived):
    async def work(service, _, ends):
        await catch_up(service.connect(), {0: 0}, ends)

    reads = archived(work, 2, slice_chunks=13, archive_built_bytes=CHUNK_BYTES // 2)
    assert 1 <= reads.size_bytes / (BATCHES // 2 * len(DATA)) < 1.05
    assert reads.size_bytes / reads.count < CHUNK_BYTES
    assert slices.WIDEST_WINDOW + 2 < reads.most_running <= slices.REQUESTS


@pytest.mark.deep
@pytest.mark.parametrize("count", [1, 2])
def test_consumers_that_keep_going_ask_for_several_chunks_at_once(archived, count):
    async def work(service, _, ends):
        await asyncio.gather(*(catch_up(service.connect(), {0: 0}, ends) for _ in range(count)))

    reads = archived(work, 2, slice_chunks=13)
    assert 1 <= reads.size_bytes / (BATCHES // 2 * len(DATA)) < 1.05 * count
    assert reads.size_bytes / reads.count > 2 * CHUNK_BYTES


@pytest.mark.deep
def test_many_partitions_share_a_small_budget_and_are_still_read_once(archived):
    async def work(service, _, ends):
        await catch_up(service.connect(), dict.fromkeys(range(64), 0), ends)

    reads = archived(work, 64, tail_bytes=2 << 20)
    assert reads.size_bytes / (BATCHES * len(DATA)) < 1.5
    assert reads.most_running > 8, "a Fetch must not wait for one partition after the other"
    assert reads.most_memory < 2.2 * (1 << 20)


@pytest.mark.deep
def test_a_failed_request_is_reported_once_and_then_repeated(archived):
    async def work(service, reads, ends):
        client, reads.failures = service.connect(), 1
        assert (await fetch(client, [0]))[0].error_code
        await catch_up(client, {0: 0}, ends)

    archived(work, 8)
