"""A condition of the whole channel's producer needs every key in its own partition [C1239]."""

import asyncio
from itertools import count

import pytest
from tests.unit.streaming.replicas.kit import database, served
from tests.unit.streaming.replicas.test_key_order import put
from tests.unit.streaming.test_conditions import bookmark, outcomes, payloads

import woodpecker as wp
from woodpecker.streaming import frames
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.core.features import KEY_GUARDS
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.write import key_checks, produce_stream
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


def key_in(number, partitions):
    return next(key for at in count() if partition_of(key := b"%d" % at, partitions) == number)


async def write_if(channel, key="a"):
    async with channel.producer() as producer:
        return await producer.send(b"if", key=key, unchanged_since=await bookmark(channel))


async def check_guarded(channel):
    for number in range(channel.partitions):
        stray = key_in((number + 1) % channel.partitions, channel.partitions)
        with pytest.raises(wp.InvalidRequest, match="has conditional writes, so the key"):
            await put(channel.partition(number), stray, "stray")


@pytest.mark.parametrize("calls", [3, 600])
@on_virtual_time
async def test_after_a_condition_a_stray_key_fails_alone(calls):
    async with database(3) as db:
        await write_if(db.rows, key_in(0, 3))
        await check_guarded(db.rows)
        keys = [key_in(1, 3), None] * (calls // 3) + [key_in(2, 3), key_in(1, 3)]
        async with db.rows.partition(1).producer() as producer:
            found = await outcomes(*(producer.send(b"", key=key) for key in keys))
            with pytest.raises(wp.InvalidRequest, match="must go to partition 2 of 3"):
                async with producer.transaction() as transaction:
                    await transaction.send(b"", key=key_in(2, 3))
        assert [type(one) is wp.InvalidRequest for one in found] == [
            k == key_in(2, 3) for k in keys
        ]
        assert len(await payloads(db.rows.partition(1))) == len(keys) - 1


@on_virtual_time
async def test_a_producer_that_places_its_own_keys_keeps_working():
    async with database(2) as db:
        shard = db.rows.partition(db.rows.partition_of("tenant"))
        for key in (key_in(0, 2), key_in(1, 2)):
            await write_if(shard, key)
        # The refusal leaves the channel as it was.
        with pytest.raises(wp.InvalidRequest, match="a condition could miss a change"):
            await write_if(db.rows)
        for number in range(2):
            await write_if(db.rows.partition(number), key_in(1 - number, 2))


@pytest.mark.parametrize("remedy", ["trim", "growth"])
@on_virtual_time
async def test_conditions_work_once_the_stray_key_is_gone_or_behind_a_cut(remedy):
    async with database(2) as db:
        await put(db.rows.partition(1), key_in(0, 2), "stray")
        with pytest.raises(wp.InvalidRequest, match="in partition 1, near offset 0"):
            await write_if(db.rows)
        channel, shard = db.rows, db.rows.partition(1)
        if remedy == "trim":
            await shard.trim(await shard.read_point())
        else:
            channel = await db.client.alter_channel("rows", partitions=3)
        await asyncio.sleep(2)
        async with channel.producer() as producer:
            await producer.send(b"", key="a", unchanged_since=await producer.send(b"", key="a"))
        await check_guarded(channel)


@pytest.mark.parametrize("commits", [True, False])
@on_virtual_time
async def test_the_check_waits_for_a_transaction_that_began_before_it(commits):
    async with (
        database(2) as db,
        db.rows.producer() as whole,
        db.rows.partition(1).producer() as producer,
    ):
        since = await whole.send(b"", key=key_in(0, 2))

        async def hold_open():
            async with producer.transaction() as transaction:
                await transaction.send(b"stray", key=key_in(0, 2))
                await asyncio.sleep(20)
                assert commits

        async def write():
            await asyncio.sleep(1)
            return await whole.send(b"", key=key_in(0, 2), unchanged_since=since)

        _, found = await outcomes(hold_open(), write())
        assert type(found) is (wp.InvalidRequest if commits else wp.Position)


@on_virtual_time
async def test_a_long_check_continues_where_it_has_stopped(monkeypatch):
    read_stretch, firsts = key_checks.read_stretch, []

    async def slowly(leader, vcid, settings, wanted):
        firsts.append(wanted[0])
        await asyncio.sleep(1)
        return await read_stretch(leader, vcid, settings, (wanted[0], wanted[0] + 1))

    monkeypatch.setattr(key_checks, "read_stretch", slowly)
    async with database(2) as db:
        await put(db.rows, key_in(1, 2), *"x" * 20)
        await write_if(db.rows, key_in(0, 2))
        assert firsts == list(range(20))


@pytest.mark.parametrize("partitions", [1, 2])
@on_virtual_time
async def test_added_partitions_are_guarded_before_the_next_condition(partitions):
    async with database(partitions) as db:
        await write_if(db.rows)
        grown = await db.client.alter_channel("rows", partitions=3)
        await check_guarded(grown)
        await write_if(grown)


@on_virtual_time
async def test_the_next_leader_keeps_the_guard_and_reads_nothing_again(monkeypatch):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store) as db:
            await write_if(db.rows)
        monkeypatch.delattr(key_checks, "_check")
        async with served(store) as db:
            await check_guarded(db.rows)
            await write_if(db.rows)


@on_virtual_time
async def test_below_its_level_only_a_condition_that_needs_other_partitions_is_refused():
    async with wp.connect("memory://", runtime=(runtime := VirtualRuntime())) as store:
        records = StreamRecords(store.environment.catalog.store, runtime)
        await records.put(FEATURES, Features(level=KEY_GUARDS - 1), expect=None)
        async with served(store) as db:
            with pytest.raises(wp.InvalidRequest, match="woodpecker cluster upgrade"):
                await write_if(db.rows)
            await write_if(db.rows.partition(db.rows.partition_of("a")))
            await write_if(await db.client.create_channel("single"))
            grown = await db.client.alter_channel("rows", partitions=3)
            await records.change(FEATURES, lambda _: Features(level=KEY_GUARDS))
            await asyncio.sleep(2)
            await write_if(grown)


@on_virtual_time
async def test_a_leader_that_would_ignore_the_need_is_not_sent_the_condition(monkeypatch):
    ready = frames.ProduceReady
    older = lambda **fields: ready(**fields | {"guards_keys": False})  # noqa: E731
    monkeypatch.setattr(produce_stream, "frames", _Frames(older))
    async with database(2) as db:
        with pytest.raises(wp.InvalidRequest, match="woodpecker cluster upgrade"):
            await write_if(db.rows)
        await write_if(db.rows.partition(0))
        assert await payloads(db.rows) == [b"if"]


class _Frames:
    """The frames of a leader, which greets its clients differently."""

    def __init__(self, ready):
        self.ProduceReady = ready

    def __getattr__(self, name):
        return getattr(frames, name)
