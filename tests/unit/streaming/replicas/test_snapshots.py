"""The snapshots of ``Channel.replica`` through races, trims, damage and copies [C850-C852]."""

import asyncio
import os
import tracemalloc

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
    served,
    stored_numbers,
    with_snapshots,
    write_round,
)
from tests.unit.tools.backup.kit import Address, back_up, restored

import woodpecker as wp
from woodpecker.log.replicas.window import WINDOW_BYTES
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools import backup

pytestmark = pytest.mark.usefixtures("no_threads")

ALL = "a0 a1 b0 b1 c0 c1"


def a_store():
    return wp.connect("memory://", runtime=VirtualRuntime())


async def overtake(db, state):
    """Leave a paused replica so far behind that it cannot have received what is then trimmed."""
    state.running.clear()
    await send(db.rows.partition(0), *["x" * 900_000] * 8)
    await with_snapshots(db, "ab")
    state.running.set()


@pytest.mark.parametrize("in_log", [False, True])
@pytest.mark.parametrize("trim", [False, True])
@on_virtual_time
async def test_the_channel_is_released_up_to_the_older_of_two_snapshots(trim, in_log):
    async with database(in_log=in_log) as db:
        await with_snapshots(db, "a", trim=trim)
        await db.rows.trim("latest")
        assert await left_in(db.rows) == "a0 a1"
        await with_snapshots(db, "bc", trim=trim)
        assert await left_in(db.rows) == ("c0 c1" if trim else ALL)
        await db.rows.trim("latest")
        assert await left_in(db.rows) == "c0 c1"
        assert await stored_numbers(db) == [2, 3]
        async with (state := Rows()).of(db.rows, db.saved) as replica:
            await replica.snapshot()
            assert (state.loads, state.saves, state.lists) == (1, 0, [])
        assert await recovered(db) == ALL


@on_virtual_time
async def test_a_trim_spares_what_other_replicas_need():
    async with database() as db:
        async with Rows().of(db.rows.partition(1), db.saved) as replica:
            await write_round(db, "a", replica)
            await replica.snapshot()
        await with_snapshots(db, "bc", keep_snapshots=1)
        assert await left_in(db.rows) == "a1 b1 c1"
        assert await recovered(db, db.rows.partition(1)) == "a1 b1 c1"
        assert await recovered(db) == ALL


@on_virtual_time
async def test_the_longest_names_have_snapshots():
    async with database() as db:
        rows, saved = (
            await db.client.create_channel("_" * 190),
            await db.store.create_log("s" * 200),
        )
        async with Rows().of(rows, saved, name="n" * 200, keep_snapshots=1, trim=True) as replica:
            await replica.wait_for(await send(rows, "a"))
            await replica.snapshot()
        async with (state := Rows()).of(rows, saved, name="n" * 200):
            assert (state.seen, state.loads) == (["a"], 1)


@on_virtual_time
async def test_a_replica_that_a_trim_overtakes_loads_a_snapshot_again():
    async with database() as db, (state := Pausing()).of(db.rows, db.saved) as replica:
        await overtake(db, state)
        await replica.catch_up()
        assert (state.loads, len(state.seen)) == (1, 12)


@on_virtual_time
async def test_removed_messages_without_a_snapshot_are_never_skipped():
    async with database() as db:
        replica = await db.rows.replica((state := Pausing()).apply)
        await overtake(db, state)
        with pytest.raises(wp.OutOfRange, match="needs load="):
            await replica.catch_up()
        await replica.close()
        with pytest.raises(wp.OutOfRange, match="needs load="):
            await db.rows.replica(Rows().apply)
        with pytest.raises(wp.OutOfRange, match=r"no snapshot has the name 'other'.*seed="):
            await Rows().of(db.rows, db.saved, name="other")
        assert [one.name for one in await db.rows.replicas()] == ["state"]


@on_virtual_time
async def test_a_running_replica_repairs_a_channel_that_was_trimmed_past_its_snapshots():
    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        await with_snapshots(db, "ab")
        await write_round(db, "c", replica)
        await db.rows.partition(1).trim("latest", force=True)
        with pytest.raises(wp.OutOfRange, match=r"snapshot 2 .* does not fit the channel"):
            await recovered(db)
        await replica.snapshot()
        assert await recovered(db) == ALL


@on_virtual_time
async def test_automatic_snapshots_are_shared_and_outlast_a_failing_save():
    def failing(_):
        raise OSError("no room")

    first, second = Rows(), Rows()
    async with (
        database() as db,
        Rows().of(db.rows, db.saved, save=failing, snapshot_every=2) as bad,
    ):
        await write_round(db, "a", bad)
        await asyncio.sleep(1)
        assert isinstance(bad.snapshot_error, OSError)
        async with first.of(db.rows, db.saved, snapshot_every=4) as one:
            await write_round(db, "b", one)
            await asyncio.sleep(3)
            async with second.of(db.rows, db.saved, snapshot_every=6) as other:
                for name in "cdefgh":
                    await write_round(db, name, one, other, bad)
                    await asyncio.sleep(3)
        assert (first.saves, second.saves) == (4, 0)


@pytest.mark.parametrize("in_log", [False, True])
@pytest.mark.parametrize("is_missing", [False, True])
@pytest.mark.parametrize("suffix", ["-000000", "-head"])
@on_virtual_time
async def test_an_older_snapshot_stands_in_for_a_damaged_one(suffix, is_missing, in_log, caplog):
    async with database(in_log=in_log) as db, Rows().of(db.rows, db.saved) as running:
        await with_snapshots(db, "abc")
        await damage(db, 3, suffix, is_missing=is_missing)
        assert await recovered(db) == ALL
        assert "snapshot 3 of replica 'state' is damaged" in caplog.text
        await damage(db, 2, suffix, is_missing=is_missing)
        with pytest.raises(
            wp.Corrupt, match="save a snapshot from a replica that is still"
        ) as lost:
            await recovered(db)
        assert "snapshot 2 of" in str(lost.value) and "snapshot 3 of" in str(lost.value)
        await running.snapshot()
        assert await recovered(db) == ALL
        assert await stored_numbers(db) == [4]


@pytest.mark.parametrize("in_log", [False, True])
@on_virtual_time
async def test_a_channel_that_is_created_again_has_none_of_the_old_snapshots(in_log):
    async with database(in_log=in_log) as db:
        await with_snapshots(db, "ab")
        await db.client.delete_channel("rows")
        db.rows = await db.client.create_channel("rows", partitions=2)
        await with_snapshots(db, "c")
        assert await recovered(db) == "c0 c1"


@on_virtual_time
async def test_a_backup_beside_a_saver_has_a_snapshot_that_fits_its_cut(tmp_path, monkeypatch):
    plan_alone = backup.planning.plan_alone

    async def late(*arguments):
        await with_snapshots(db, "cde")
        return await plan_alone(*arguments)

    async with a_store() as store:
        async with served(store) as db:
            await with_snapshots(db, "ab")
            monkeypatch.setattr(backup.planning, "plan_alone", late)
            await back_up(store, tmp_path, lambda: with_snapshots(db, "fgh"))
        async with restored(store, tmp_path) as copy, served(copy) as db:
            assert await recovered(db) == f"{ALL} d0 d1 e0 e1"


@pytest.mark.parametrize("is_trimmed", [False, True])
@on_virtual_time
async def test_a_restored_channel_has_the_snapshots_of_its_backup(is_trimmed, tmp_path):
    async with a_store() as store:
        async with served(store) as db:
            await with_snapshots(db, "ab", trim=is_trimmed)
            await back_up(store, tmp_path)
            await with_snapshots(db, "xy")
            lost = await send(db.rows, "z")
        async with restored(store, tmp_path) as copy, served(copy) as db:
            # The same seqs now hold other messages.
            for _ in range(20):
                await write_round(db, "c")
            async with Rows().of(db.rows, db.saved) as replica:
                with pytest.raises(wp.OutOfRange, match="restored from a backup"):
                    await replica.wait_for(lost)
            await with_snapshots(db, "d")
            assert {text[0] for text in (await recovered(db)).split()} == {*"abcd"}
            assert await listed(db) == [2, 3]


@pytest.mark.parametrize("lost", ["xy", "x", ""])
@on_virtual_time
async def test_a_replica_that_outlives_restores_forgets_what_was_cut_off(lost, tmp_path):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with served(store, address) as db:
            db.saved = None
            await with_snapshots(db, "ab")
            await back_up(store, tmp_path)
            replica = await (state := Rows()).of(await client.open_channel("rows"))
            # Records that are no messages move the positions too.
            async with db.rows.producer(name="idle"):
                await (write_round(db, "x", replica) if lost else replica.catch_up())
        async with replica:
            for is_last in (False, True)[-len(lost or "1") :]:
                await asyncio.sleep(2)
                async with restored(store, tmp_path) as copy, served(copy, address) as db:
                    await write_round(db, "c" if is_last else "y", replica)
            assert (" ".join(sorted(state.seen)), state.loads) == (ALL, 1 + len(lost))


@pytest.mark.deep
def test_a_snapshot_is_streamed_in_both_directions(tmp_path, monkeypatch):
    monkeypatch.undo()
    chunk, chunks, loaded = bytes(1 << 20), 5 * WINDOW_BYTES >> 20, []

    def save(file):
        for _ in range(chunks):
            file.write(os.urandom(len(chunk)))

    def load(file):
        loaded.append(sum(map(len, iter(lambda: file.read(len(chunk)), b""))))

    async def main():
        async with (
            wp.connect("memory://") as service_store,
            wp.streaming.Standalone(service_store) as server,
            server.connect() as client,
            wp.connect(tmp_path.as_uri()) as store,
        ):
            rows, saved = await client.create_channel("rows"), await store.create_log("saved")
            for _ in range(2):
                async with rows.replica(
                    len, name="state", save=save, load=load, snapshots=saved
                ) as replica:
                    tracemalloc.is_tracing() or tracemalloc.start()
                    await replica.snapshot()
            return tracemalloc.get_traced_memory()[1]

    try:
        peak_bytes = asyncio.run(main())
    finally:
        tracemalloc.stop()
    assert loaded == [chunks * len(chunk)] and peak_bytes < loaded[0] / 3


@on_virtual_time
async def test_a_load_that_returns_its_state_ends_the_replica_before_it_saves():
    async with database() as db:
        await with_snapshots(db, "ab")
        await write_round(db, "c")
        with pytest.raises(wp.InvalidRequest, match="returned a value of type bytes"):
            await Rows().of(
                db.rows, db.saved, load=lambda file: file.read(), snapshot_every=1, trim=True
            )
        assert await recovered(db) == "a0 a1 b0 b1 c0 c1"
