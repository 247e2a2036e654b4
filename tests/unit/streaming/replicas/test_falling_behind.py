"""Replicas that trims or compaction overtake, while they run or after they were abandoned."""

import asyncio

import pytest
from tests.unit.streaming.replicas.kit import (
    Pausing,
    Rows,
    database,
    left_in,
    recovered,
    send,
    with_snapshots,
)

import woodpecker as wp
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

LARGE = "x" * 900_000


async def tombstones_end(channel):
    return (await channel._layout.read_point(channel._info)).tombstones_end


async def compacted(db):
    compaction = wp.streaming.Compaction(delete_retention_ms=60_000, max_lag_ms=60_000)
    db.rows = await db.client.create_channel("latest", compact=compaction)
    return db.rows.producer()


async def fill_credit(producer):
    for number in range(8):
        await producer.send(LARGE.encode(), key=f"large {number}")


async def until_removed(db, producer):
    await db.rows.delete_replica("state", force=True, missing_ok=True)
    while await tombstones_end(db.rows) is None:
        await producer.send(b"new", key=b"8")
        await asyncio.sleep(600)


@on_virtual_time
async def test_a_replica_restarts_long_after_a_deletion_that_no_snapshot_has():
    async with database() as db, await compacted(db) as producer:
        async with Rows().of(db.rows, db.saved, trim=True) as replica:
            for key in "abc":
                await replica.wait_for(await producer.send(key.encode(), key=key))
                await replica.snapshot()
            await producer.delete("a")
            await producer.send(b"d", key="d")
            await asyncio.sleep(400)
        assert await tombstones_end(db.rows) is None
        assert await recovered(db) == " a b c d"


@pytest.mark.deep
@pytest.mark.parametrize("has_snapshot", [False, True])
@on_virtual_time
async def test_a_running_replica_notices_that_a_tombstone_was_removed(has_snapshot):
    async with database() as db, await compacted(db) as producer:
        await producer.send(b"old", key=b"7")
        async with (state := Pausing()).of(db.rows, db.saved) as replica:
            state.running.clear()
            await fill_credit(producer)
            await producer.send(wp.Message.tombstone(b"7"))
            await until_removed(db, producer)
            if has_snapshot:
                async with Rows().of(db.rows, db.saved) as other:
                    await other.snapshot()
            state.running.set()
            if has_snapshot:
                await replica.catch_up()
                assert "old" not in state.seen
            else:
                with pytest.raises(wp.OutOfRange, match="removed tombstones"):
                    await replica.catch_up()


@pytest.mark.deep
@on_virtual_time
async def test_a_new_replica_needs_no_tombstone_whose_values_were_gone_when_it_began():
    async with database() as db, await compacted(db) as producer:
        await producer.send(b"old", key=b"7")
        await fill_credit(producer)
        await producer.send(wp.Message.tombstone(b"7"))
        while (await left_in(db.rows)).count("old"):
            await producer.send(b"new", key=b"8")
            await asyncio.sleep(30)
        assert await tombstones_end(db.rows) is None
        (state := Pausing()).running.clear()
        opening = asyncio.ensure_future(state.of(db.rows, db.saved))
        await asyncio.sleep(1)
        await until_removed(db, producer)
        state.running.set()
        async with await opening:
            assert "old" not in state.seen and state.seen.count(LARGE) == 8


@pytest.mark.parametrize("is_saved_again", [False, True])
@on_virtual_time
async def test_a_reload_takes_no_partition_back(is_saved_again, monkeypatch):
    class Watched(Rows):
        def load(self, file):
            super().load(file)
            assert "seen" in self.seen

    take = Consumer.take
    async with database() as db, (state := Watched()).of(db.rows, db.saved) as replica:
        # Partition 0 stalls, as it would if only this replica could not reach its leader.
        stalled = replica._progress.reader._parts[0].deliveries.consumer
        monkeypatch.setattr(Consumer, "take", lambda self: None if self is stalled else take(self))
        await send(db.rows.partition(0), *[LARGE] * 8)
        await with_snapshots(db, "ab")
        await replica.wait_for(await send(db.rows.partition(1), "seen"))
        monkeypatch.undo()
        stalled.on_change()
        await asyncio.sleep(10)
        assert "seen" in state.seen and replica.ended_by is None
        if is_saved_again:
            await with_snapshots(db, "c")
            await replica.catch_up()
            assert (state.loads, len(state.seen)) == (1, 15)
        else:
            with pytest.raises(wp.OutOfRange, match=r"take it back.*open a new replica"):
                await replica.catch_up()
            assert "seen" in state.seen
