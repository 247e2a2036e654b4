"""Compaction removes what a deleted key has left in its old partition, and then its tombstone."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.tiers import first_in_ci
from tests.unit.streaming.replicas.kit import Rows, database
from tests.unit.streaming.replicas.test_key_order import KEYS, moving, put
from tests.unit.streaming.replicas.test_starting import now
from tests.unit.streaming.split_kit import run_cluster

import woodpecker as wp
from woodpecker.streaming.client.replicas.progress import NOTHING, needless_tombstones
from woodpecker.streaming.client.write.shards import ShardProducer
from woodpecker.streaming.core.archive.moved_keys import Division, Verdict
from woodpecker.streaming.core.channels.partitioning import partition_of
from woodpecker.streaming.node.archive import erasing, key_lists
from woodpecker.testing.virtual import on_virtual_time

pytestmark = [pytest.mark.usefixtures("no_threads"), pytest.mark.deep]

MOVED, LATER = moving((1, 2), (0, 1)), [b"later %d" % number for number in range(24)]
QUICK = {"archive_interval_ms": 1000, "archive_min_age_ms": 0}
SETTLE_S = 900


async def create(client, partitions=1, retention_ms=1000):
    compaction = wp.streaming.Compaction(delete_retention_ms=retention_ms, min_dirty_ratio=0.0)
    return await client.create_channel("users", compact=compaction, partitions=partitions)


async def write(channel, keys, value):
    """Write a value or a tombstone for each key, and then a message that is each partition's last."""
    async with channel.producer() as producer:
        for key in keys:
            await (producer.delete(key) if value is None else producer.send(value, key=key))
        for key in LATER:
            await producer.send(b"later", key=key)


async def left(channel):
    """Return the values of each key in the order of reading, with None for a tombstone."""
    found = {}
    async for one in channel.consume(end="tail"):
        if one.key not in LATER:
            found.setdefault(one.key, []).append(None if one.is_tombstone else one.payload)
    return found


@asynccontextmanager
async def grown(**settings):
    """The channel "users" had the value "old" for ``MOVED`` before it got a second partition."""
    async with database() as db:
        await write(await create(db.client, **settings), [MOVED], b"old")
        db.rows = await db.client.alter_channel("users", partitions=2)
        yield db


@pytest.mark.parametrize(
    "counts", [(1, 4), pytest.param((2, 3, 5), marks=pytest.mark.slow)], ids=str
)
@on_virtual_time
async def test_deleted_keys_vanish_and_the_others_keep_their_newest_value_in_each_partition(counts):
    async with database() as db:
        users = await create(db.client, counts[0])
        await write(users, KEYS, b"first")
        for count in counts[1:]:
            await write(users, KEYS[4:20], b"old")
            users = await db.client.alter_channel("users", partitions=count)
        await write(users, KEYS[:12], None)
        await write(users, KEYS[12:18], b"new")
        await asyncio.sleep(SETTLE_S)
        expected = {}
        for at, key in enumerate(KEYS[12:], 12):
            writes = [(counts[0], b"first")]
            writes += [(count, b"old") for count in counts[:-1] if at < 20]
            writes += [(counts[-1], b"new")] * (at < 18)
            newest = {partition_of(key, count): (count, value) for count, value in writes}
            expected[key] = [value for _, value in sorted(newest.values())]
        assert await left(users) == expected


@on_virtual_time
async def test_a_tombstone_gets_its_full_time_after_the_value_in_the_other_partition():
    async with grown(retention_ms=600_000) as db:
        await write(db.rows, [MOVED], None)
        for _ in range(30):
            await asyncio.sleep(20)
            if await left(db.rows) == {MOVED: [None]}:
                break
        await asyncio.sleep(580)
        assert await left(db.rows) == {MOVED: [None]}
        await asyncio.sleep(300)
        assert await left(db.rows) == {}


@on_virtual_time
async def test_a_replicas_hold_in_the_old_partition_keeps_the_value_and_so_its_tombstone():
    async with database() as db:
        users = await create(db.client)
        async with Rows().of(users.partition(0)) as replica:
            await replica.wait_for(await put(users, LATER[0], "held"))
            await replica.snapshot()
        await write(users, [MOVED], b"old")
        users = await db.client.alter_channel("users", partitions=2)
        await write(users, [MOVED], None)
        await asyncio.sleep(SETTLE_S)
        assert await left(users) == {MOVED: [b"old", None]}
        new = users.partition(1)
        point = await new._layout.read_point(new._info)
        assert point.clean_end
        assert needless_tombstones(NOTHING, point) == (0, 0), "a new replica still needs it"
        await users.partition(0).delete_replica("state", force=True)
        await asyncio.sleep(SETTLE_S)
        assert await left(users) == {}


@on_virtual_time
async def test_a_partitions_last_value_keeps_its_tombstone_until_another_message_follows():
    async with database() as db:
        await put(await create(db.client), MOVED, "old")
        users = await db.client.alter_channel("users", partitions=2)
        async with users.partition(1).producer() as producer:
            await producer.delete(MOVED)
            await producer.send(b"later", key=LATER[0] + MOVED)
        await asyncio.sleep(SETTLE_S)
        assert (await left(users))[MOVED] == [b"old", None]
        await write(users, [], None)
        await asyncio.sleep(SETTLE_S)
        assert MOVED not in await left(users)


@pytest.mark.parametrize("is_tombstone_stray", [False, True])
@on_virtual_time
async def test_a_key_that_murmur2_has_not_placed_keeps_value_and_tombstone(
    monkeypatch, is_tombstone_stray
):
    """One is written by a producer with old metadata, the other by another partitioner."""
    monkeypatch.setattr(
        ShardProducer, "_check_keys", lambda self, _: setattr(self.session, "divided_by", 2)
    )
    key = moving((2,), (0,)) if is_tombstone_stray else MOVED
    async with grown() as db:
        await put(db.rows.partition(0), key, "placed")
        async with db.rows.partition(1).producer() as producer:
            await producer.delete(key)
        await write(db.rows, [], None)
        await asyncio.sleep(SETTLE_S)
        assert set((await left(db.rows))[key]) == {b"placed", None}


@on_virtual_time
async def test_a_key_that_is_written_to_every_partition_on_purpose_stays_in_each(monkeypatch):
    """After the growth, the program writes it only to the new partitions."""
    monkeypatch.setattr(
        ShardProducer, "_check_keys", lambda self, _: setattr(self.session, "divided_by", count)
    )
    key, count = moving((2, 4), (0, 2)), 0
    async with database() as db:
        users = await create(db.client, 2)
        for number in (0, 1):
            await put(users.partition(number), key, f"for {number}")
        users, count = await db.client.alter_channel("users", partitions=4), 4
        for number in (2, 3):
            await put(users.partition(number), key, f"for {number}")
        await write(users, [], None)
        await asyncio.sleep(SETTLE_S)
        assert sorted((await left(users))[key]) == [b"for %d" % number for number in range(4)]


@on_virtual_time
async def test_a_value_that_outlasted_a_newer_one_goes_when_its_key_is_deleted():
    async with grown() as db:
        await write(db.rows, [MOVED], b"new")
        await asyncio.sleep(SETTLE_S)
        assert await left(db.rows) == {MOVED: [b"old", b"new"]}
        await write(db.rows, [MOVED], None)
        await asyncio.sleep(SETTLE_S)
        assert await left(db.rows) == {}


def test_a_value_that_its_producer_placed_is_not_removed_for_another_partitions_tombstone():
    key = moving((2, 3), (1, 2))
    assert Division(1, 2, [3]).judge(key, 0, 3) is Verdict.GOES
    assert Division(1, 2, [3]).judge(key, 0, -1) is Verdict.STAYS
    assert Division(0, 2, [3]).judge(key, 0, 3) is Verdict.KEEPS_TOMBSTONE


@on_virtual_time
async def test_a_past_whose_values_another_partition_has_deleted_is_refused():
    async with database() as db:
        users = await create(db.client)
        await write(users, [MOVED], b"old")
        await asyncio.sleep(10)
        moment = now(db)
        users = await db.client.alter_channel("users", partitions=2)
        async with users.replica((state := Rows()).apply, until=moment):
            assert "old" in state.seen
        await write(users, [MOVED], None)
        await asyncio.sleep(SETTLE_S)
        assert await left(users) == {}
        for handle in (users, users.partition(0)):
            with pytest.raises(wp.OutOfRange, match="compaction may have removed"):
                await handle.replica(len, until=moment, accept_growth=True)


@pytest.mark.parametrize("why", first_in_ci(1, ["it has never grown", "the level is too low"]))
@on_virtual_time
async def test_nobody_is_asked(monkeypatch, why):
    monkeypatch.setattr(key_lists, "report_erasure", None)
    async with database() as db:
        users = await create(db.client, 2)
        if why == "the level is too low":
            monkeypatch.setattr(erasing, "MOVED_KEYS", erasing.MOVED_KEYS + 1)
            users = await db.client.alter_channel("users", partitions=3)
        await write(users, KEYS, b"old")
        await asyncio.sleep(300)
        assert len(await left(users)) == len(KEYS)


@pytest.mark.parametrize("step", first_in_ci(1, ["_pull", "_rewrite", "_pursue"]))
def test_no_key_is_revived_when_logs_are_split_and_a_leader_dies_after_a_step(monkeypatch, step):
    monkeypatch.setattr(key_lists, "PAGE_BYTES", 20)
    original, victims = getattr(erasing.Eraser, step), []

    async def scenario(cluster):
        async def and_die(eraser, *args):
            result = await original(eraser, *args)
            if not victims and (node := eraser._leader.context.node) != "n0":
                victims.append(node)
                cluster.application.process.start(kill(node), "kill")
                await asyncio.sleep(60)
            return result

        async def kill(node):
            cluster.kill(node)

        users = await create(cluster.client)
        await write(users, KEYS, b"old")
        users = await cluster.client.alter_channel("users", partitions=3)
        await cluster.grow()
        await cluster.split(users._info.pchannel, n1=[users._info.vcid])
        await write(users, KEYS[:20], None)
        monkeypatch.setattr(erasing.Eraser, step, and_die)
        for _ in range(60):
            found = await left(users)
            assert all(found.get(key, [None])[-1] is None for key in KEYS[:20])
            if found == {key: [b"old"] for key in KEYS[20:]}:
                return
            await asyncio.sleep(1)
        pytest.fail(f"left: {found}")

    run_cluster(scenario, members=2, compaction_max_keys=8, **QUICK)
    assert victims


@on_virtual_time
async def test_a_state_from_before_the_growth_is_not_resumed_without_the_tombstone():
    async with database() as db:
        users = await create(db.client)
        await write(users, [MOVED], b"old")
        async with users.replica(len) as replica:
            bookmark = replica.bookmark
        users = await db.client.alter_channel("users", partitions=2)
        await write(users, [MOVED], None)
        await asyncio.sleep(SETTLE_S)
        assert await left(users) == {}
        with pytest.raises(wp.OutOfRange, match="removed tombstones"):
            await users.replica(len, resume=bookmark)
        async with users.replica((fresh := Rows()).apply):
            assert set(fresh.seen) == {"later"}


@on_virtual_time
async def test_a_snapshot_from_before_the_growth_holds_the_tombstones_of_added_partitions():
    async with database() as db:
        users = await create(db.client)
        await write(users, [MOVED], b"old")
        async with Rows().of(users) as replica:
            await replica.snapshot()
        users = await db.client.alter_channel("users", partitions=2)
        await write(users, [MOVED], None)
        await asyncio.sleep(SETTLE_S)
        async with (state := Rows()).of(users):
            assert [one for one in state.seen if one != "later"] == ["old", ""]
