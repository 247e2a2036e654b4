"""Fetch and ListOffsets with ``read_committed`` stop at the last stable offset and omit aborts."""

import asyncio

import pytest
from tests.unit.kafka.isolation_kit import a_topic, transactions_in
from tests.unit.kafka.service_kit import a_store, batch, service_on
from tests.unit.kafka.test_fetch import delete_records, fetch, waiting
from tests.unit.kafka.test_fetch_sessions import SessionClient
from tests.unit.kafka.test_gaps import shape
from tests.unit.kafka.test_group_admin import admin_of, commit

from woodpecker.kafka.wire import records_api
from woodpecker.streaming.node.read.tail import Tail
from woodpecker.testing.virtual import on_virtual_time


def seen(partition):
    assert not partition.error_code
    return shape(partition), partition.last_stable_offset, partition.high_watermark


async def read(client, offset, level=1):
    return seen((await fetch(client, [offset], isolation_level=level))[0])


async def offset_at(client, time_ms, level=1):
    one = records_api.ListOffsetsPartition(partition_index=0, timestamp=time_ms)
    topics = [records_api.ListOffsetsTopic(name="t", partitions=[one])]
    answer = await client.ask(records_api.ListOffsetsRequest(isolation_level=level, topics=topics))
    return answer.topics[0].partitions[0].offset


@pytest.mark.parametrize("is_in_memory", [True, False])
@on_virtual_time
async def test_a_fetch_stops_at_the_oldest_open_transaction(monkeypatch, is_in_memory):
    if not is_in_memory:
        monkeypatch.setattr(Tail, "from_offset", lambda *_: iter(()))
    async with a_topic() as (_, client, _, txns):
        await client.produce("t", batch(b"plain"))
        await txns.write(1, b"aborted", b"aborted")
        await txns.write(2, b"committed")
        await client.produce("t", batch(b"plain"))
        assert await read(client, 0) == ([0], 1, 5)
        assert await read(client, 1) == await read(client, 4) == ([], 1, 5)
        assert await read(client, 1, level=0) == ([1, 3, 4], 1, 5)
        await txns.abort(1)
        assert await read(client, 1) == ([("marker", 2)], 3, 6)
        await txns.write(1, b"its next transaction")
        await txns.commit(2)
        assert await read(client, 0) == ([0, 3, 4, ("marker", 5)], 6, 8)
        await txns.commit(1)
        assert await read(client, 0) == ([0, 3, 4, 6, ("marker", 8)], 9, 9)
        assert await read(client, 0, level=0) == ([0, 1, 3, 4, 6, ("marker", 8)], 9, 9)


@on_virtual_time
async def test_a_transaction_is_open_until_its_marker_is_acknowledged():
    async with a_topic() as (service, _, _, txns):
        partition = await service.context.partitions.open("t", 0)
        await txns.write(1, b"a")
        marker = txns.sequence_marker(1, True)
        found = await partition.fetch(0, 1 << 20, 0, committed=True)
        assert txns.leader.sequencer.acked <= marker.seq
        assert (found.batches, found.stable, found.end) == ([], 0, 1)


@on_virtual_time
async def test_a_waiting_fetch_and_a_session_follow_the_last_stable_offset():
    async with a_topic() as (service, client, _, txns):
        task = await waiting(client, [0], isolation_level=1)
        await txns.write(1, b"a")
        await asyncio.sleep(1)
        assert not task.done()
        await txns.commit(1)
        await asyncio.sleep(0.1)
        assert seen(task.result()[0]) == ([0, ("marker", 1)], 2, 2)

        session = SessionClient(service.connect())
        await txns.write(1, b"b")
        assert [seen(one) for one in await session.fetch([2], isolation_level=1)] == [([], 2, 3)]
        assert await session.fetch(isolation_level=1) == []
        await txns.abort(1)
        found = await session.fetch(isolation_level=1)
        assert [seen(one) for one in found] == [([("marker", 3)], 4, 4)]


@on_virtual_time
async def test_list_offsets_stops_at_the_last_stable_offset_which_is_never_below_the_start():
    async with a_topic() as (_, client, _, txns):
        await txns.write(1, b"aborted", time_ms=1_000)
        await txns.abort(1)
        await client.produce("t", batch(b"plain", time_ms=2_000))
        await txns.write(1, b"open", b"open", time_ms=3_000)
        await client.produce("t", batch(b"plain", time_ms=4_000))
        times = (-1, 1_000, 2_000, 3_000, 4_000)
        assert [await offset_at(client, at) for at in times] == [3, 2, 2, -1, -1]
        assert [await offset_at(client, at, level=0) for at in times] == [6, 0, 2, 3, 5]
        await delete_records(client, 0, 4)
        assert await offset_at(client, -1) == 4
        assert await read(client, 4) == ([], 4, 6)
        await txns.abort(1)
        assert await read(client, 4) == ([5, ("marker", 6)], 7, 7)


@on_virtual_time
async def test_the_next_leader_knows_what_is_open_and_aborted():
    async with a_store() as store:
        async with service_on(store) as service:
            await service.connect().create("t")
            txns = await transactions_in(service)
            await txns.write(1, b"aborted")
            await txns.abort(1)
            await txns.write(2, b"open")
        async with service_on(store) as service:
            client = service.connect()
            assert await read(client, 0) == ([("marker", 1)], 2, 3)
            await (await transactions_in(service)).commit(2)
            batches, *ends = await read(client, 0)
            assert (batches[0], ends) == (2, [4, 4])


@on_virtual_time
async def test_a_groups_lag_is_zero_when_only_markers_and_aborted_batches_are_left():
    async with a_topic() as (service, client, _, txns):

        async def lag():
            group = await admin_of(service).describe("g")
            return group.messages, group.seconds is not None

        await txns.write(1, b"read")
        await txns.commit(1)
        await commit(client, "g", "t", 1)
        await txns.write(1, b"aborted")
        await txns.abort(1)
        assert await lag() == (0, False)
        await client.produce("t", batch(b"unread"))
        assert await lag() == (1, True)
