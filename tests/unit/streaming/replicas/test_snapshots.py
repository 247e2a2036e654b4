"""The snapshots of ``Channel.replica`` through races, trims, damage and copies [C850-C852]."""

from __future__ import annotations

import asyncio
import tracemalloc

import pytest
from tests.unit.streaming.replicas.kit import (
    CURSOR,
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
from tests.unit.tools.backup.kit import Address, back_up, restored
from tests.unit.tools.backup.test_parts import bring_back, serving

import woodpecker as wp
from woodpecker.app.unadopted_replicas import verify_listings as verify_replicas
from woodpecker.log.replicas import snapshots
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.upkeep.holds import holding
from woodpecker.streaming.client.replicas.snapshots import Snapshots
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.repair.store import apply_repair, plan_repair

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


@pytest.mark.parametrize("trim", [False, True])
@on_virtual_time
async def test_the_channel_is_released_up_to_the_older_of_two_snapshots(trim):
    async with database() as db:
        await with_snapshots(db, "a", trim=trim)
        assert (await db.rows.lag(HOLD)).messages == 2
        await with_snapshots(db, "bc", trim=trim)
        assert (await db.rows.lag(HOLD)).messages == 2
        assert await left_in(db.rows) == ("c0 c1" if trim else ALL)
        assert await stored_numbers(db.saved) == [2, 3]
        async with (state := Rows()).of(db.rows, db.saved) as replica:
            await replica.snapshot()
            assert (state.loads, state.saves, state.lists) == (1, 0, [])
        assert await recovered(db) == ALL


@on_virtual_time
async def test_a_trim_spares_other_subscriptions_and_other_replicas_of_the_same_log():
    async with database() as db:
        async with Rows().of(db.rows.partition(1), db.saved) as replica:
            await write_round(db, "a", replica)
            await replica.snapshot()
        await with_snapshots(db, "bc", keep_snapshots=1)
        assert await left_in(db.rows) == "a1 b1 c1"
        assert await recovered(db, db.rows.partition(1)) == "a1 b1 c1"
        assert await recovered(db) == ALL


@on_virtual_time
async def test_only_the_hold_of_a_whole_channel_spreads_to_added_partitions():
    async with database(1) as db:
        async with Rows().of(db.rows, db.saved), Rows().of(db.rows.partition(0), db.saved):
            await db.client.alter_channel("rows", partitions=2)
        found = [(one.name, one.partition) for one in await db.rows.subscriptions()]
        assert found == [(HOLD, 0), (HOLD, 1), (f"{HOLD}:0", 0)]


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
        with pytest.raises(wp.OutOfRange, match=r"has no snapshot.*check the replica's name"):
            await Rows().of(db.rows, db.saved, name="other")
        assert {one.name for one in await db.rows.subscriptions()} == {HOLD}


@on_virtual_time
async def test_a_running_replica_repairs_a_channel_that_was_trimmed_past_its_snapshots():
    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        await with_snapshots(db, "ab")
        await write_round(db, "c", replica)
        await db.rows.partition(1).trim("latest", force=True)
        with pytest.raises(wp.OutOfRange, match=r"snapshot 2 .* does not fit the channel"):
            await recovered(db)
        with pytest.raises(wp.Corrupt, match="cannot start"):
            await verify_replicas(db.saved)
        await replica.snapshot()
        await verify_replicas(db.saved)
        assert await recovered(db) == ALL


@on_virtual_time
async def test_a_slow_saver_cannot_evict_a_newer_snapshot(monkeypatch):
    upload, may_go_on = SnapshotLog.upload, asyncio.Event()

    async def slowly(*arguments):
        monkeypatch.undo()
        head = await upload(*arguments)
        await may_go_on.wait()
        return head

    async with database() as db, Rows().of(db.rows, db.saved, keep_snapshots=1, trim=True) as slow:
        await write_round(db, "a", slow)
        monkeypatch.setattr(SnapshotLog, "upload", slowly)
        saving = asyncio.ensure_future(slow.snapshot())
        await asyncio.sleep(1)
        await with_snapshots(db, "b", keep_snapshots=2)
        may_go_on.set()
        await saving
        assert await recovered(db) == "a0 a1 b0 b1"
        await with_snapshots(db, "c", keep_snapshots=1)
        assert await stored_numbers(db.saved) == [2]


@on_virtual_time
async def test_a_saver_that_dies_before_it_moves_the_hold_harms_nobody(monkeypatch):
    async def dying(*_, **__):
        raise wp.Unavailable("dead")

    async with database() as db:
        await with_snapshots(db, "a")
        with monkeypatch.context() as patch:
            patch.setattr(Snapshots, "release", dying)
            with pytest.raises(wp.Unavailable):
                await with_snapshots(db, "b")
        assert await recovered(db) == await left_in(db.rows) == "a0 a1 b0 b1"
        async with Rows().of(db.rows, db.saved, trim=True) as replica:
            await replica.snapshot()
        assert await left_in(db.rows) == "b0 b1"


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
            await asyncio.sleep(1)
            async with second.of(db.rows, db.saved, snapshot_every=6) as other:
                for name in "cdefgh":
                    await write_round(db, name, one, other, bad)
                    await asyncio.sleep(1)
        assert (first.saves, second.saves) == (4, 0)


@pytest.mark.parametrize("is_missing", [False, True])
@pytest.mark.parametrize("suffix", ["-000000", "-head"])
@on_virtual_time
async def test_an_older_snapshot_stands_in_for_a_damaged_one(suffix, is_missing, caplog):
    async with database() as db, Rows().of(db.rows, db.saved) as running:
        await with_snapshots(db, "abc")
        await damage(db, 3, suffix, is_missing=is_missing)
        assert await recovered(db) == ALL
        assert "snapshot 3 in log 'saved' is damaged" in caplog.text
        report = await db.saved.verify()
        assert [[one.seq for one in x] for x in (report.snapshots, report.damaged_snapshots)] == [
            [2],
            [3],
        ]
        await damage(db, 2, suffix, is_missing=is_missing)
        for call in (lambda: recovered(db), db.saved.verify, lambda: verify_replicas(db.saved)):
            with pytest.raises(wp.Corrupt, match="save a snapshot from a replica that is still"):
                await call()
        await running.snapshot()
        assert await recovered(db) == ALL
        assert await stored_numbers(db.saved) == [4]


@on_virtual_time
async def test_the_snapshots_of_a_deleted_channel_are_refused_by_name():
    async with database() as db:
        for names in ("", "ab"):
            await with_snapshots(db, names)
            await db.client.delete_channel("rows")
            db.rows = await db.client.create_channel("rows", partitions=2)
        with pytest.raises(
            wp.InvalidRequest, match=f"another channel.*delete saved {CURSOR} --force"
        ):
            await recovered(db)
        await (await db.saved.cursor(CURSOR)).delete(force=True)
        await with_snapshots(db, "c")
        assert await recovered(db) == "c0 c1"


@on_virtual_time
async def test_nothing_is_released_during_a_backup():
    async with database() as db:
        async with holding(db.store.environment, "saved", db.saved.log_id):
            await with_snapshots(db, "abc")
            assert (await db.rows.lag(HOLD)).messages == 6
            assert await stored_numbers(db.saved) == [1, 2, 3]
        await with_snapshots(db, "d")
        assert await left_in(db.rows) == "d0 d1"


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
            await verify_replicas(db.saved)
            assert await recovered(db) == f"{ALL} d0 d1 e0 e1"


@pytest.mark.parametrize("is_trimmed", [False, True])
@on_virtual_time
async def test_a_snapshot_that_is_ahead_of_a_restored_channel_is_not_loaded(is_trimmed, tmp_path):
    async with a_store() as store:
        async with served(store) as db:
            await with_snapshots(db, "ab", trim=is_trimmed)
            await back_up(store, tmp_path)
            await with_snapshots(db, "xy")
            lost, saved = await send(db.rows, "z"), db.saved
        async with restored(store, tmp_path) as copy, served(copy) as db:
            # The same seqs now hold other messages.
            for _ in range(20):
                await write_round(db, "c")
            async with Rows().of(db.rows, db.saved) as replica:
                with pytest.raises(wp.OutOfRange, match="restored from a backup"):
                    await replica.wait_for(lost)
            db.saved = saved
            if is_trimmed:
                with pytest.raises(wp.OutOfRange, match=r"snapshot 4 .*restored from a backup"):
                    await recovered(db)
            else:
                await with_snapshots(db, "d")
                assert {text[0] for text in (await recovered(db)).split()} == {*"abcd"}
                assert await stored_numbers(saved) == [5]


@on_virtual_time
async def test_a_replica_that_outlives_a_restore_forgets_what_was_cut_off(tmp_path):
    async with a_store() as store, (address := Address(store)).connect() as client:
        async with served(store, address) as db:
            await with_snapshots(db, "ab")
            await back_up(store, tmp_path)
            replica = await (state := Rows()).of(await client.open_channel("rows"), db.saved)
            await write_round(db, "x", replica)
        async with restored(store, tmp_path) as copy, served(copy, address) as db, replica:
            await write_round(db, "c", replica)
            assert " ".join(sorted(state.seen)) == ALL


@on_virtual_time
async def test_a_channel_that_is_restored_under_a_new_name_starts_from_its_originals_snapshot():
    async with serving() as (here, service):
        db = type("Database", (), {})
        db.rows = await service.native.create_channel("rows", partitions=2)
        db.saved = await here.store.create_log("saved")
        await with_snapshots(db, "ab")
        await here.back_up()
        await with_snapshots(db, "x")
        await bring_back(here, service, "rows=copy")
        original, db.rows = db.rows, await service.native.open_channel("copy")
        await with_snapshots(db, "cde")
        assert await recovered(db) == f"{ALL} d0 d1 e0 e1"
        assert await recovered(db, original) == "a0 a1 b0 b1 x0 x1"
        await verify_replicas(db.saved)


@pytest.mark.parametrize("was_listed", [False, True])
@on_virtual_time
async def test_a_repair_lists_the_snapshot_that_the_channel_was_trimmed_to(was_listed):
    async with a_store() as store:
        env = store.environment
        async with served(store) as db:
            await with_snapshots(db, "a" * was_listed)
            old = await env.catalog.store.list("meta/cursors/") if was_listed else []
            await with_snapshots(db, "abc"[was_listed:])
            assert not (await plan_repair(env)).findings.changes
        for record in await env.catalog.store.list(f"meta/cursors/{db.saved.log_id}"):
            await env.catalog.store.remove(record.key, expect=record.version)
        for record in old:
            await env.catalog.store.put(record.key, record.value, expect=None)
        findings = await apply_repair(env, await plan_repair(env))
        assert any("gets back its snapshot 3" in one for one in findings.changes)
        async with served(store) as db:
            assert await recovered(db) == ALL


@on_virtual_time
async def test_a_snapshot_that_lacks_a_removed_tombstone_is_not_loaded():
    async with database() as db:
        compaction = wp.streaming.Compaction(delete_retention_ms=60_000, max_lag_ms=60_000)
        db.rows = await db.client.create_channel("latest", compact=compaction)
        async with db.rows.producer() as producer:
            await producer.send(b"old", key=b"7")
            async with Rows().of(db.rows, db.saved) as replica:
                await replica.snapshot()
            await db.rows.delete_subscription(HOLD)
            await producer.send(wp.Message.tombstone(b"7"))
            while (await db.rows._layout.read_point(db.rows._info)).tombstones_end is None:
                await producer.send(b"new", key=b"8")
                await asyncio.sleep(600)
        assert "old" not in await recovered(db)


@pytest.mark.deep
def test_a_snapshot_is_streamed_in_both_directions(tmp_path, monkeypatch):
    monkeypatch.undo()
    monkeypatch.setattr(snapshots, "PART_BYTES", 1 << 18)
    monkeypatch.setattr("woodpecker.log.replicas.local_files.SPOOLED_BYTES", 1 << 18)
    chunk, chunks, loaded = bytes(1 << 16), 256, []

    def save(file):
        for _ in range(chunks):
            file.write(chunk)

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


@on_virtual_time
async def test_a_log_with_snapshots_of_a_channel_is_deleted_only_by_force():
    async with database() as db:
        await with_snapshots(db, "ab")
        with pytest.raises(wp.InvalidRequest, match=r"channel 'rows'.*--channel NAME=NEW"):
            await db.store.delete_log("saved")
        assert await recovered(db) == "a0 a1 b0 b1"
        await (await db.saved.cursor(CURSOR)).delete(force=True)
        await db.store.delete_log("saved")
