"""The server's side of a mirror. The stateful test of channels compares all its readers."""

import asyncio
import struct
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.mirror_kit import LEADER_EPOCH, SOURCE, Copier, batch
from tests.unit.streaming.test_colon_names import read, send, service
from tests.unit.streaming.test_quotas import limited, seconds_of

from woodpecker.base.runtime.work_budget import WorkBudget
from woodpecker.errors import AlreadyExists, Conflict, Corrupt, InvalidRequest, Unavailable
from woodpecker.streaming.codec import kafka_records
from woodpecker.streaming.coordinator.inheriting import Inheriting
from woodpecker.streaming.core.mirror.source import SERVERS, TOPIC_ID, source_of
from woodpecker.streaming.core.refusals import ErrorCode
from woodpecker.streaming.requests.mirror import CopiedRange, MirroredPartition
from woodpecker.testing.virtual import on_virtual_time

FAR = 5_000_000_000


@asynccontextmanager
async def mirrored(**options):
    """A user's client, their copier of the topic "orders", and that channel."""
    async with service("orders*") as (client, _, _):
        copier = await Copier(client, "orders").create(**options)
        yield client, copier, await client.open_channel("orders")


async def offsets_in(channel):
    messages = [one async for one in channel.consume("earliest", end="tail")]
    assert [one.offset for one in messages] == [int(one.payload) for one in messages]
    return [one.offset for one in messages]


@pytest.mark.deep
@pytest.mark.parametrize("wait_s", [0, 200], ids=["log", "archive"])
@on_virtual_time
async def test_readers_cross_a_gap_of_billions_of_offsets(wait_s):
    async with mirrored(compact=True) as (_, copier, channel):
        state = await copier.append(0, 2 * FAR, batch(1, "x"), batch(FAR, ".x.x."), leader_epoch=7)
        assert (state.end, state.leader_epoch, state.refusal) == (2 * FAR, 7, None)
        await asyncio.sleep(wait_s)
        expected = [1, FAR + 1, FAR + 3]
        assert await offsets_in(channel) == expected
        async with channel.subscribe("jobs", shared=True, ordered="key", start="earliest") as jobs:
            for offset in expected:
                job = await anext(jobs)
                assert job.offset == offset
                await jobs.ack(job)
        assert (await channel.lag("jobs")).messages == 0


def from_offset(data, offset):
    return asyncio.run(WorkBudget().run(kafka_records.from_offset(data, offset)))


@pytest.mark.parametrize("codec", range(5))
def test_a_batch_is_cut_at_an_offset_and_keeps_its_codec(codec):
    cut = from_offset(batch(10, "xx.xx.", codec), 12)
    head = kafka_records.check(memoryview(cut), allows_gaps=True)
    assert (head.base_offset, head.attributes, head.leader_epoch) == (12, codec, LEADER_EPOCH)
    found = [(one.offset_delta, one.time_ms, one.value) for one in kafka_records.unpack(cut)]
    assert found == [(1, 1_003, b"13"), (2, 1_004, b"14")]
    assert from_offset(batch(10, "xx.xx.", codec), 15) is None


def test_cutting_a_batch_does_not_hide_its_damage():
    with pytest.raises(Corrupt, match="checksum"):
        from_offset(batch(0, "xx")[:-2] + b"?\0", 1)


def test_a_delete_horizon_is_not_the_time_of_a_record():
    data = bytearray(batch(0, "x", kafka_records.DELETE_HORIZON))
    struct.pack_into(">q", data, 27, 86_400_000)
    assert kafka_records.read_head(data).newest_ms == 1_000


@on_virtual_time
async def test_the_copy_begins_at_the_start_of_its_source_and_follows_it():
    async with mirrored() as (_, copier, channel):
        state = await copier.append(0, FAR + 4, batch(FAR, "xxxx"), start=FAR + 2)
        assert (state.start, state.leader_epoch) == (FAR + 2, LEADER_EPOCH)
        assert await offsets_in(channel) == [FAR + 2, FAR + 3]
        await copier.append(FAR + 4, FAR + 4, start=FAR + 3)
        assert await offsets_in(channel) == [FAR + 3]
        assert (await copier.append(FAR + 4, FAR + 4, start=2 * FAR)).start == FAR + 4


@on_virtual_time
async def test_a_reader_of_the_last_record_of_a_compacted_batch_has_missed_nothing():
    async with mirrored() as (_, copier, channel):
        await copier.append(0, 3, batch(0, "x.."))
        (last,) = [one async for one in channel.consume("earliest", end="tail")]
        await copier.append(3, 4, batch(3, "x"), start=3)
        rest = channel.consume(last.position.after(), end="tail")
        assert [one.offset async for one in rest] == [3]


@on_virtual_time
async def test_ranges_are_written_once_and_in_order_however_they_arrive():
    async with mirrored() as (_, copier, channel):
        calls = (copier.append(at, at + 2, batch(at, "x")) for at in (4, 2, 0, 2, 8))
        states = await asyncio.gather(*calls)
        assert [one.refusal.kind for one in states if one.refusal] == [ErrorCode.CONDITION] * 2
        assert states[-1].end == 6
        assert await offsets_in(channel) == [0, 2, 4]


@on_virtual_time
async def test_a_range_with_a_bad_batch_writes_nothing():
    control, damaged = batch(2, "x", kafka_records.CONTROL), batch(2, "x")[:-1] + b"?"
    async with mirrored() as (_, copier, _):
        for bad in (control, damaged, batch(1, "x"), batch(2, "xxx"), batch(2, "x")[:30]):
            state = await copier.append(0, 4, batch(0, "xx"), bad)
            assert (state.refusal.kind, state.end) == (ErrorCode.INVALID, 0)
        assert (await copier.append(0, 1 << 62)).refusal.kind is ErrorCode.INVALID


@on_virtual_time
async def test_promotion_needs_every_end_and_fences_copiers():
    async with mirrored(partitions=2) as (client, copier, channel):
        await copier.append(0, 3, batch(0, "x"), partition=1)
        for ends in ([0, 4], [0], [0, 3, 0]):
            with pytest.raises(Conflict):
                await copier.promote(ends)
        assert all(one.is_mirrored for one in await copier.states())
        assert source_of((await copier.promote([0, 3])).attributes) is None
        late = await copier.append(3, 4, batch(3, "x"), partition=1)
        assert (late.refusal.kind, late.promoted_at) == (ErrorCode.FENCED, 3)
        await send(channel.partition(1), b"3")
        await copier.promote([0, 3])
        assert await offsets_in(channel) == [0, 3]
        with pytest.raises(AlreadyExists, match="not a mirror"):
            await copier.create()
        await send((await client.alter_channel("orders", partitions=3)).partition(2))


@on_virtual_time
async def test_an_added_partition_refuses_writers_and_a_broadcast_reaches_no_target():
    async with mirrored() as (client, _, _):
        grown = await client.alter_channel("orders", partitions=2)
        other = await client.create_channel("orders.other")
        for ephemeral in (False, True):
            with pytest.raises(InvalidRequest, match="woodpecker mirror promote"):
                async with grown.partition(1).producer() as producer:
                    await producer.send(b"x", ephemeral=ephemeral)
        for name in ("orders", "orders:1"):
            with pytest.raises(InvalidRequest, match="read-only mirror"):
                await client.broadcast([other.name, name], b"x", key="k")
        assert await read(other) == []


@on_virtual_time
async def test_partitions_of_a_growth_that_failed_before_promotion_become_writable(monkeypatch):
    async def fail(*_):
        raise Unavailable("the store is down")

    async with mirrored() as (client, copier, _):
        with monkeypatch.context() as patched:
            patched.setattr(Inheriting, "prepare", fail)
            with pytest.raises(Unavailable):
                await client.alter_channel("orders", partitions=2)
        await copier.promote([0])
        added = (await client.alter_channel("orders", partitions=2)).partition(1)
        await send(added)
        assert await read(added) == [b"x"]


@on_virtual_time
async def test_dead_letters_wait_for_the_promotion_of_their_channel():
    async with mirrored() as (client, copier, channel):
        jobs = await client.create_channel("orders.jobs")
        await send(jobs)
        async with jobs.subscribe(
            "q", shared=True, start="earliest", dead_letters="orders"
        ) as queue:
            await queue.reject(await anext(queue))
        await asyncio.sleep(2)
        assert "read-only mirror" in (await jobs.describe_queue("q")).trouble
        await copier.promote([0])
        await asyncio.sleep(10)
        assert await read(channel) == [b"x"]


@on_virtual_time
async def test_only_the_address_of_a_source_can_be_changed():
    async with mirrored() as (client, _, _):
        await client.create_channel("orders.plain")
        for name in ("orders", "orders.plain"):
            with pytest.raises(InvalidRequest, match="cannot be changed"):
                await client.alter_channel(name, attributes={TOPIC_ID: "another"})
        changed = await client.alter_channel("orders", attributes={SERVERS: "kafka-2:9092"})
        assert changed.attributes == {SERVERS: "kafka-2:9092", TOPIC_ID: SOURCE.topic_id}
        state = await Copier(client, "orders.plain").append(0, 1)
        assert (state.refusal.kind, state.end) == (ErrorCode.FENCED, 0)


@on_virtual_time
async def test_a_late_copier_does_not_move_a_group():
    async with mirrored(partitions=2) as (_, copier, _):
        await copier.append(0, 10, partition=1)
        # These names are stored in different logs.
        for group in "abcd":
            outdated = await copier.mirrors.group(group, await copier.parts())
            assert await copier.commit(group, 7, partition=1) == 7
            assert await copier.commit(group, 5, partition=1, seen=outdated) == 7
            assert await copier.commit(group, 0, partition=1) == 0
        await copier.promote([0, 10])
        assert await copier.commit("a", 9, partition=1) == 0


@on_virtual_time
async def test_a_user_learns_nothing_of_a_hidden_mirror():
    async with service("other") as (ann, admin, _):
        copier = await Copier(admin, "orders").create()
        await copier.append(0, 5)
        (part,) = await copier.parts()
        copied = CopiedRange(vcid=part.vcid, expected_end=5, end=6)
        (state,) = await Copier(ann, "orders").mirrors.append([(part, copied)])
        assert state == MirroredPartition(vcid=part.vcid, refusal=state.refusal)
        assert state.refusal.kind is ErrorCode.GONE


@on_virtual_time
async def test_a_rate_quota_slows_a_copier_down():
    async with limited("orders", bytes_s=1_000) as (_, admin):
        copier = await Copier(admin, "orders").create()
        await copier.append(0, 250, batch(0, "x" * 250))
        assert await seconds_of(copier.append(250, 251, batch(250, "x"))) > 1
        assert (await copier.states())[0].end == 251


@on_virtual_time
async def test_a_storage_quota_counts_messages_that_are_kept_beyond_their_age():
    async with limited("orders", bytes_kept=1_000) as (_, admin):
        copier = await Copier(admin, "orders").create(retention_age_s=1)
        await copier.append(0, 250, batch(0, "x" * 250))
        await asyncio.sleep(20)
        state = await copier.append(250, 251, batch(250, "x"))
        assert (state.refusal.reason, state.end) == ("quota", 250)


@on_virtual_time
async def test_the_time_of_completeness_is_stored_only_with_its_range():
    async with mirrored() as (_, copier, _):
        assert (await copier.append(0, 1, batch(0, "x"), complete_ms=5)).complete_ms == 5
        assert (await copier.append(1, 2, batch(1, "x"))).complete_ms == 5
        assert (await copier.append(3, 3, complete_ms=6)).complete_ms == 5
        assert (await copier.append(2, 2, complete_ms=7)).complete_ms == 7
