"""When the replica of a channel saves, what it refuses to save, and which snapshots fit."""

from __future__ import annotations

import asyncio
from dataclasses import astuple, replace

import pytest
from tests.unit.streaming.replicas.kit import (
    HOLD,
    Pausing,
    Rows,
    damage,
    database,
    left_in,
    recovered,
    send,
    served,
    stored_numbers,
    with_snapshots,
    write_round,
)
from tests.unit.streaming.replicas.test_snapshots import a_store, overtake
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.rules.channel_snapshots import NOTHING, SnapshotPosition
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.streaming.client.read.consumer import Consumer
from woodpecker.streaming.client.replicas.snapshots import Snapshots, needless_tombstones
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
        assert await db.rows.subscriptions() == []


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
        for number in await stored_numbers(db.saved):
            await damage(db, number)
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
            await damage(db, 1)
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
        stalled = replica._reader._parts[0].deliveries.consumer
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


@pytest.mark.parametrize("step", ["upload", "swap"])
@on_virtual_time
async def test_a_saver_that_loses_to_an_older_state_saves_again(step, monkeypatch):
    original = getattr(SnapshotLog, step)

    async def slowly(*arguments):
        monkeypatch.setattr(SnapshotLog, step, original)
        await behind.snapshot()
        return await original(*arguments)

    async with database() as db, Rows().of(db.rows, db.saved) as ahead:
        async with Rows().of(db.rows, db.saved) as behind:
            await write_round(db, "a", behind)
            for part in behind._reader._parts:
                part.deliveries.consumer.on_change = lambda: None
            await write_round(db, "b", ahead)
            monkeypatch.setattr(SnapshotLog, step, slowly)
            await ahead.snapshot()
        assert await stored_numbers(db.saved) == [1, 2]
        async with (later := Rows()).of(db.rows, db.saved):
            assert (len(later.seen), later.lists) == (4, [])


@on_virtual_time
async def test_a_start_succeeds_while_the_snapshot_that_it_reads_is_replaced(monkeypatch):
    head = SnapshotLog.head

    async def slowly(*arguments):
        monkeypatch.setattr(SnapshotLog, "head", head)
        await with_snapshots(db, "b", keep_snapshots=1)
        return await head(*arguments)

    async with database() as db:
        await with_snapshots(db, "a", keep_snapshots=1)
        monkeypatch.setattr(SnapshotLog, "head", slowly)
        assert await recovered(db) == "a0 a1 b0 b1"


@on_virtual_time
async def test_a_snapshot_brings_back_a_hold_that_was_deleted():
    async with database() as db, Rows().of(db.rows, db.saved, keep_snapshots=1) as replica:
        await write_round(db, "a", replica)
        await db.rows.delete_subscription(HOLD)
        await replica.snapshot()
        await write_round(db, "b")
        assert (await db.rows.lag(HOLD)).messages == 2


@on_virtual_time
async def test_a_saver_that_always_loses_gives_up_and_stays_usable(monkeypatch):
    async def losing(*_):
        return None

    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        with monkeypatch.context() as patch, pytest.raises(wp.Conflict, match="saving first"):  # noqa: PT012  with the patch
            patch.setattr(Snapshots, "store", losing)
            await replica.snapshot()
        await replica.snapshot()


@on_virtual_time
async def test_a_state_that_a_trim_has_passed_during_its_upload_is_not_listed(monkeypatch):
    upload = SnapshotLog.upload

    async def slowly(*arguments):
        await write_round(db, "b", replica)
        await db.rows.trim("latest", force=True)
        return await upload(*arguments)

    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        monkeypatch.setattr(SnapshotLog, "upload", slowly)
        await write_round(db, "a", replica)
        with pytest.raises(wp.OutOfRange, match="cannot save its state"):
            await replica.snapshot()
        assert not (await db.saved.verify()).snapshots


@on_virtual_time
async def test_a_trim_spares_what_a_subscription_has_not_read():
    async with database(1) as db:
        await send(db.rows, "unread")
        async with db.rows.subscribe("slow") as reader:
            await anext(reader)
        await with_snapshots(db, "a", keep_snapshots=1)
        assert ((await db.rows.lag(HOLD)).messages, await left_in(db.rows)) == (0, "a0 unread")


@pytest.mark.parametrize("grows_again", [False, True])
@on_virtual_time
async def test_a_snapshot_with_a_partition_that_a_restore_has_lost_is_not_loaded(
    grows_again, tmp_path, caplog
):
    async with a_store() as store:
        async with served(store) as db:
            await with_snapshots(db, "a", trim=False)
            await back_up(store, tmp_path)
            await db.client.alter_channel("rows", partitions=3)
            await with_snapshots(db, "x", trim=False)
            saved = db.saved
        async with restored(store, tmp_path) as copy, served(copy) as db:
            db.saved = saved
            if grows_again:
                await asyncio.sleep(1)
                await db.client.alter_channel("rows", partitions=3)
            assert await recovered(db) == "a0 a1"
    assert "snapshot 2 in log 'saved' does not fit" in caplog.text
    assert grows_again or "it has 3 partitions" in caplog.text


@pytest.mark.parametrize("field", ["created_tick", "vcid"])
@on_virtual_time
async def test_a_snapshot_of_another_partition_with_the_same_name_is_not_loaded(field, monkeypatch):
    upload = SnapshotLog.upload

    def foreign(log, owner, number, file, places, count):
        other = replace(places[1], **{field: getattr(places[1], field) + 50})
        return upload(log, owner, number, file, (places[0], other), count)

    async with database() as db:
        monkeypatch.setattr(SnapshotLog, "upload", foreign)
        await with_snapshots(db, "a")
        async with (state := Rows()).of(db.rows, db.saved):
            assert (state.loads, sorted(state.seen)) == (0, ["a0", "a1"])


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
    async def stale(*_):
        raise StaleMetadata("the metadata is older than the data", where="etcd")

    async with database() as db:
        await with_snapshots(db, "a")
        monkeypatch.setattr(SnapshotLog, "head", stale)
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


@on_virtual_time
async def test_a_save_that_fails_after_its_upload_deletes_its_objects(monkeypatch):
    async def unreachable(*_):
        raise wp.Unavailable("no leader")

    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        await write_round(db, "a", replica)
        monkeypatch.setattr(replica._leaders, "check", unreachable)
        with pytest.raises(wp.Unavailable):
            await replica.snapshot()
        assert await db.saved.objects.list() == []


@on_virtual_time
async def test_no_consumer_can_acknowledge_what_the_snapshots_need():
    async with database(1) as db:
        async with Rows().of(db.rows, db.saved) as replica:
            await replica.snapshot()
        await send(db.rows, "after the snapshot")
        with pytest.raises(wp.InvalidRequest, match="for a replica's snapshots"):
            async with db.rows.subscribe(HOLD):
                pass
        assert (await db.rows.trim("latest")).held_by == HOLD
