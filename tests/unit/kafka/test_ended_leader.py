"""A leader that has ended frees its messages at once, and nothing keeps the leader itself alive."""

import asyncio
import gc
import weakref

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure
from tests.unit.kafka.test_back_pressure import a_producer

from woodpecker.errors import NotWritten
from woodpecker.kafka.wire import groups_api, records_api
from woodpecker.testing.virtual import on_virtual_time


def fetch_from(offset, **more):
    asked = records_api.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1_000)
    topics = [records_api.FetchTopic(topic="t", partitions=[asked])]
    return records_api.FetchRequest(max_wait_ms=10, min_bytes=1, topics=topics, **more)


async def produces(service, client):
    await client.produce("t", batch(b"second"))


async def fetches(service, client):
    for offset in 0, 1, 1:
        await client.ask(fetch_from(offset))


async def fetches_in_a_session(service, client):
    await client.ask(fetch_from(1, session_epoch=0))


async def commits(service, client):
    one = groups_api.CommittedPartition(
        partition_index=0, committed_offset=1, committed_metadata=""
    )
    topics = [groups_api.CommittedTopic(name="t", partitions=[one])]
    await client.ask(groups_api.OffsetCommitRequest(group_id="g", topics=topics))


async def begins_a_transaction(service, client):
    request = records_api.InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=60_000)
    await client.ask(request)


async def holds_locks(service, client):
    await configure(client, EARLIEST)
    assert await (await Sharer(client, "a").heartbeat()).take()


async def is_limited(service, client):
    await service.set_quota("t", bytes_s=1_000_000, read_bytes_s=1_000_000)
    await produces(service, client)
    await fetches(service, client)


async def end_leaders(service):
    """End every leader of the service, and return weak references to them and their buffers."""
    leaders = [service.node.leader_of(name) for name in service.node.owners]
    buffers = [weakref.ref(one.tail._buffer) for one in leaders]
    for leader in leaders:
        leader.sequencer.end(NotWritten("another owner has taken the log over"))
    return [*map(weakref.ref, leaders)], buffers


@on_virtual_time
async def test_its_messages_are_freed_without_a_garbage_collection():
    async with a_service() as service:
        await fetches(service, await a_producer(service))
        gc.disable()
        try:
            _, buffers = await end_leaders(service)
            await asyncio.sleep(1)
            assert not any(one() for one in buffers)
        finally:
            gc.enable()


@pytest.mark.deep
@pytest.mark.parametrize(
    "use",
    [
        produces,
        fetches,
        fetches_in_a_session,
        commits,
        begins_a_transaction,
        holds_locks,
        is_limited,
    ],
)
@on_virtual_time
async def test_a_connection_that_stays_open_and_silent_does_not_keep_it(use):
    async with a_service() as service:
        client = await a_producer(service)
        await use(service, client)
        leaders, _ = await end_leaders(service)
        await asyncio.sleep(6)
        gc.collect()
        assert not any(one() for one in leaders)
        assert not client.is_closed
