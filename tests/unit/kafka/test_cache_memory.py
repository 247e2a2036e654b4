"""The cache of recent messages stays within its limit, and keeps nothing that has expired."""

import asyncio
import gc
import tracemalloc

import pytest
from tests.tiers import in_ci
from tests.unit.kafka.service_kit import a_service, batch

from woodpecker.kafka.wire import groups_api
from woodpecker.streaming.core.read import tail_buffer
from woodpecker.streaming.node.read.tail import STEP_BYTES
from woodpecker.testing.virtual import on_virtual_time

COUNT = 300


def leader_of(service):
    (owner,) = service.node.owners.values()
    return owner.serving


async def send(client, value, count=COUNT):
    for _ in range(count):
        assert not (await client.produce("t", batch(value))).error_code


@pytest.mark.deep
@pytest.mark.parametrize("topics", in_ci([["t", "other"]], [["t"], ["t", "other"]]))
@on_virtual_time
async def test_expired_messages_leave_the_cache(topics):
    async with a_service() as service:
        client, tail = service.connect(), leader_of(service).tail
        for topic in topics:
            await client.create(topic, {"retention.ms": "60000"})
        await send(client, bytes(100_000), 20)
        assert tail.size_bytes > 2_000_000
        await asyncio.sleep(600)
        assert tail.size_bytes < 100_000
        await send(client, b"new", 1)
        assert await service.values("t") == [b"new"]


@pytest.mark.deep
@on_virtual_time
async def test_small_batches_count_with_their_real_memory_and_give_the_collector_no_work(
    monkeypatch,
):
    # The places of evicted batches in the columns count too, and are otherwise freed only later.
    monkeypatch.setattr(tail_buffer, "SWEEP", 1)
    async with a_service() as service:
        client, tail = service.connect(), leader_of(service).tail
        await client.create("t")
        tracemalloc.start()
        try:
            await send(client, b"v")
            gc.collect(1)
            tracked, held_bytes = len(gc.get_objects()), tracemalloc.get_traced_memory()[0]
            counted_bytes = tail.evict(tail.size_bytes)
            freed_bytes = held_bytes - tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert counted_bytes == pytest.approx(freed_bytes, rel=0.3)
        assert tracked - len(gc.get_objects()) < COUNT / 2


@pytest.mark.deep
@pytest.mark.parametrize("cache", ["tail", "runs"])
@pytest.mark.parametrize(("partitions", "offset"), [(1, 10**9), (100, 1_000), (100, 10**9)])
@on_virtual_time
async def test_commits_count_with_the_memory_of_their_offsets(cache, partitions, offset):
    committed = [
        groups_api.CommittedPartition(partition_index=index, committed_offset=offset)
        for index in range(partitions)
    ]
    topics = [groups_api.CommittedTopic(name="t", partitions=committed)]
    async with a_service() as service:
        client, leader = service.connect(), leader_of(service)
        await client.create("t", partitions=partitions)
        first, holder = leader.sequencer.acked, getattr(leader, cache)
        holder.evict(holder.size_bytes)
        tracemalloc.start()
        try:
            for _ in range(50):
                for one in committed:
                    one.committed_offset += 1
                await client.ask(groups_api.OffsetCommitRequest(group_id="group", topics=topics))
            await leader.runs.at(first, leader.sequencer.acked)
            # The virtual runtime keeps the task that has read the run until others have started.
            await asyncio.sleep(30)
            gc.collect()
            held_bytes = tracemalloc.get_traced_memory()[0]
            counted_bytes = holder.evict(holder.size_bytes)
            # This also empties Python's lists of free tuples.
            gc.collect()
            freed_bytes = held_bytes - tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert 0.8 < counted_bytes / freed_bytes < 3


@on_virtual_time
async def test_a_full_cache_evicts_in_small_steps():
    async with a_service() as service:
        client, budget = service.connect(), leader_of(service).context.budget
        await client.create("t")
        await send(client, bytes(100_000))
        budget.limit_bytes = budget.size_bytes
        budget.fit()
        await send(client, b"v", 1)
        assert 0 < budget.limit_bytes - budget.size_bytes < 2 * STEP_BYTES


@pytest.mark.deep
@on_virtual_time
async def test_a_deleted_topic_leaves_no_statistics_and_no_cached_reads():
    async with a_service() as service:
        client, leader = service.connect(), leader_of(service)
        for topic in ("t", "other"):
            await client.create(topic)
        await send(client, bytes(100_000), 20)
        leader.tail.evict(leader.tail.size_bytes)
        await service.read("t")
        assert leader.runs.size_bytes
        await asyncio.sleep(900)
        await service.read("t")
        tables = leader.counts.newest, leader.runs.used_bytes, leader.slices.read_bytes
        assert all(tables)
        await service.native.delete_channel("t")
        assert not any(tables)
        assert not leader.runs.size_bytes
