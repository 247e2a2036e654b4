"""When the replica of a channel saves, what it refuses to save, and which snapshots fit."""

import asyncio
from dataclasses import astuple

import pytest
from tests.unit.streaming.replicas.kit import (
    Pausing,
    Rows,
    damage,
    database,
    left_in,
    listed,
    recovered,
    send,
    stored_numbers,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_snapshots import overtake

import woodpecker as wp
from woodpecker.log.replicas.transfer import Draft, Fetched
from woodpecker.log.rules.channel_snapshots import NOTHING, SnapshotPosition
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.replicas.progress import needless_tombstones
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import ReadPoint
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


async def saves_during(state, replica, channel, count):
    """Send messages one by one, and return how long the state was whenever it was saved."""
    lengths = []
    for _ in range(count):
        saves = state.saves
        await replica.wait_for(await send(channel, "m"))
        await asyncio.sleep(0.1)
        lengths += [len(state.seen)] * (state.saves - saves)
    return lengths


@on_virtual_time
async def test_automatic_snapshots_count_from_the_newest_one_whoever_has_saved_it():
    async with database(1) as db:
        async with (state := Rows()).of(db.rows, db.saved, snapshot_every=3) as replica:
            assert await saves_during(state, replica, db.rows, 7) == [3, 6]
        async with (state := Rows()).of(db.rows, db.saved, snapshot_every=3) as replica:
            assert await saves_during(state, replica, db.rows, 3) == [9]
            await replica.snapshot()
            assert await saves_during(state, replica, db.rows, 4) == [13]
            await with_snapshots(db, "a")
            assert await saves_during(state, replica, db.rows, 6) == [18, 21]


@on_virtual_time
async def test_a_failed_automatic_snapshot_is_tried_again_after_as_many_messages():
    class Failing(Rows):
        def save(self, file):
            super().save(file)
            if self.saves == 2:
                raise OSError("no room")

    async with (
        database(1) as db,
        (state := Failing()).of(db.rows, db.saved, snapshot_every=2) as replica,
    ):
        assert await saves_during(state, replica, db.rows, 5) == [2, 4]
        assert isinstance(replica.snapshot_error, OSError)
        assert await saves_during(state, replica, db.rows, 1) == [6]
        assert replica.snapshot_error is None


@on_virtual_time
async def test_a_state_is_saved_again_exactly_if_a_message_or_a_barrier_has_changed_it():
    async with database() as db:
        db.rows = await db.client.create_channel("apart", partitions=2, own_log=True)
        # The seqs of one partition then mean nothing in the other.
        await send(db.rows.partition(0), *"aaaaaaaa")
        async with (state := Rows()).of(db.rows, db.saved) as replica:
            for saves, change in enumerate(("barrier", "message", "barrier"), 1):
                if change == "barrier":
                    await db.client.broadcast(["apart"], b"X", barrier=True)
                else:
                    await send(db.rows.partition(1), "b")
                await replica.catch_up()
                saved = await replica.snapshot()
                # Records that are no messages move the positions too.
                async with db.rows.producer(name="idle"):
                    await replica.catch_up()
                assert (await replica.snapshot(), state.saves) == (saved, saves)


@pytest.mark.parametrize("number", [None, 0, 1])
@on_virtual_time
async def test_a_consumer_continues_exactly_where_a_snapshot_or_a_replica_stands(number):
    async with database() as db:
        handle = db.rows if number is None else db.rows.partition(number)
        numbers = [0, 1] if number is None else [number]
        async with Rows().of(handle, db.saved, keep_snapshots=1, trim=True) as replica:
            await write_round(db, "a", replica)
            now, saved = replica.positions, await replica.snapshot()
        assert [one.partition for one in saved] == numbers
        assert [(astuple(one), one.origin) for one in saved] == [
            (astuple(one), one.origin) for one in now
        ]
        await write_round(db, "b")
        rest = [one.payload async for one in handle.consume(saved, end="tail")]
        assert sorted(rest) == [b"b%d" % one for one in numbers]
        assert await left_in(db.rows) == {None: "b0 b1", 0: "a1 b0 b1", 1: "a0 b0 b1"}[number]


@on_virtual_time
async def test_a_replica_without_save_holds_nothing_and_takes_no_snapshot():
    async with database() as db:
        for opening in (db.rows.replica(Rows().apply), Rows().of(db.rows, db.saved, save=None)):
            async with opening as replica:
                with pytest.raises(wp.InvalidRequest, match="needs save="):
                    await replica.snapshot()
        assert await db.rows.replicas() == []


@on_virtual_time
async def test_the_files_of_save_and_load_are_closed_afterwards():
    def save(file):
        files.append(file)
        file.write(b"state")

    files = []
    async with database() as db:
        for _ in range(2):
            async with Rows().of(db.rows, db.saved, save=save, load=files.append) as replica:
                await replica.snapshot()
    assert [one.closed for one in files] == [True, True]


@pytest.mark.parametrize("function", ["apply", "load"])
@on_virtual_time
async def test_a_snapshot_that_waits_for_a_function_that_then_fails_is_not_saved(function):
    async def failing(_):
        has_begun.set()
        await asyncio.sleep(5)
        raise KeyError("half done")

    state, has_begun = Pausing(), asyncio.Event()
    setattr(state, function, failing)
    async with database() as db:
        replica = await state.of(db.rows, db.saved)
        await (send(db.rows, "a") if function == "apply" else overtake(db, state))
        await has_begun.wait()
        for number in await stored_numbers(db):
            await damage(db, number, is_missing=True)
        with pytest.raises(wp.Closed, match="has stopped"):
            await replica.snapshot()
        with pytest.raises(KeyError):
            await replica.close()
        assert state.saves == 0


@on_virtual_time
async def test_a_state_that_was_only_loaded_replaces_its_damaged_snapshot():
    async with database() as db:
        await with_snapshots(db, "a", keep_snapshots=1)
        async with Rows().of(db.rows, db.saved) as replica:
            await damage(db, 1, is_missing=True)
            await replica.snapshot()
        assert await recovered(db) == "a0 a1"


@on_virtual_time
async def test_a_replica_that_is_behind_the_newest_snapshot_saves_only_after_it(monkeypatch):
    take = Consumer.take
    async with (
        database() as db,
        (state := Rows()).of(db.rows, db.saved, snapshot_every=3) as replica,
    ):
        # Partition 0 stalls, as it would if only this replica could not reach its leader.
        stalled = replica._progress.reader._parts[0].deliveries.consumer
        monkeypatch.setattr(Consumer, "take", lambda self: None if self is stalled else take(self))
        await with_snapshots(db, "a", trim=False)
        assert await saves_during(state, replica, db.rows.partition(1), 4) == []
        with pytest.raises(wp.Unavailable, match="behind the newest snapshot"):
            await replica.snapshot()
        saving = asyncio.ensure_future(replica.snapshot())
        await asyncio.sleep(1)
        monkeypatch.undo()
        stalled.on_change()
        await saving
        async with (later := Rows()).of(db.rows, db.saved):
            assert (sorted(later.seen), later.lists) == (["a0", "a1", *"mmmm"], [])


@on_virtual_time
async def test_a_snapshot_from_the_middle_of_the_last_list_does_not_stand_in_for_the_state():
    async with database(1) as db, (state := Pausing()).of(db.rows, db.saved) as replica:
        state.running.clear()
        await send(db.rows, "first")
        await asyncio.sleep(1)
        await with_snapshots(db, "a", trim=False)
        await send(db.rows, "last")
        await asyncio.sleep(1)
        state.running.set()
        await replica.catch_up()
        await replica.snapshot()
        assert (state.lists, state.saves) == ([["first"], ["a0", "last"]], 1)


@on_virtual_time
async def test_a_state_that_a_trim_has_passed_during_its_upload_is_not_listed(monkeypatch):
    upload = Draft.upload

    async def slowly(*arguments):
        await write_round(db, "b", replica)
        await db.rows.trim("latest", force=True)
        return await upload(*arguments)

    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        monkeypatch.setattr(Draft, "upload", slowly)
        await write_round(db, "a", replica)
        with pytest.raises(wp.OutOfRange, match="trimmed"):
            await replica.snapshot()
        assert await listed(db) == []


@on_virtual_time
async def test_a_trim_spares_what_a_subscription_has_not_read():
    async with database(1) as db:
        await send(db.rows, "unread")
        async with db.rows.subscribe("slow") as reader:
            await anext(reader)
        await with_snapshots(db, "a", keep_snapshots=1)
        assert await left_in(db.rows) == "a0 unread"


@on_virtual_time
async def test_a_snapshot_is_not_loaded_if_a_partition_that_was_added_since_is_trimmed():
    async with database(1) as db:
        await with_snapshots(db, "a")
        await db.client.alter_channel("rows", partitions=2)
        await send(db.rows.partition(1), "lost")
        await db.rows.partition(1).trim("latest", force=True)
        with pytest.raises(wp.OutOfRange, match="does not fit the channel"):
            await (state := Rows()).of(db.rows, db.saved)
        assert state.loads == 0


@on_virtual_time
async def test_a_replica_never_starts_from_the_snapshots_of_another_name_or_handle():
    async with database(1) as db:
        await with_snapshots(db, "a", trim=False)
        other = await db.client.create_channel("other")
        for handle, name in (
            (db.rows, "second"),
            (db.rows.partition(0), "state"),
            (other, "state"),
        ):
            async with (state := Rows()).of(handle, db.saved, name=name):
                assert state.loads == 0


@on_virtual_time
async def test_old_metadata_is_reported_and_not_taken_for_a_damaged_snapshot(monkeypatch):
    async def stale(*_, **__):
        raise StaleMetadata("the metadata is older than the data", where="etcd")

    async with database() as db:
        await with_snapshots(db, "a")
        monkeypatch.setattr(Fetched, "begin", stale)
        with pytest.raises(StaleMetadata):
            await recovered(db)


@pytest.mark.parametrize(
    ("place", "removed", "clean", "needless"),
    [
        (NOTHING, None, None, (0, 0)),
        (NOTHING, Position(5, 2), None, (5, 2)),
        (NOTHING, None, Position(5, 2), (5, 2)),
        (NOTHING, Position(5, 2), Position(7, 1), (7, 1)),
        (SnapshotPosition(3, tombstones_end=(2, 1)), Position(5), Position(7), (2, 1)),
    ],
)
def test_only_an_empty_state_does_without_the_tombstones_whose_values_are_gone_now(
    place, removed, clean, needless
):
    point = ReadPoint(position=Position(9), tombstones_end=removed, clean_end=clean)
    assert needless_tombstones(place, point) == needless


@pytest.mark.parametrize("in_log", [False, True])
@pytest.mark.parametrize("error", [wp.Unavailable("no leader"), asyncio.CancelledError()])
@on_virtual_time
async def test_a_save_that_fails_after_its_upload_leaves_no_object_and_no_lease(
    error, in_log, monkeypatch
):
    upload = Draft.upload

    async def failing(*arguments):
        monkeypatch.undo()
        await upload(*arguments)
        assert await stored_numbers(db) == [1]
        raise error

    async with database(in_log=in_log) as db, Rows().of(db.rows, db.saved) as replica:
        await write_round(db, "a", replica)
        monkeypatch.setattr(Draft, "upload", failing)
        with pytest.raises(type(error)):
            await replica.snapshot()
        assert await stored_numbers(db) == []
        async with asyncio.timeout(5):
            await with_snapshots(db, "b")
