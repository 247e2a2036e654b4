"""The snapshots that 0.6.0 stored become those of the service [C1150 to C1153]."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.replicas.kit import Rows, database, left_in, recovered, served
from tests.unit.streaming.replicas.old_kit import OldSaver
from tests.unit.streaming.replicas.test_holds import holds_of
from tests.unit.tools.backup.kit import back_up, restored

import woodpecker as wp
from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.log.rules import snapshots
from woodpecker.streaming.coordinator.replicas import adopting
from woodpecker.streaming.coordinator.replicas.hidden_log import HiddenLog
from woodpecker.streaming.coordinator.replicas.keeper import Keeper
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.sources import DirectorySource

pytestmark = pytest.mark.usefixtures("no_threads")

WHOLE_STATE = "a0 a1 b0 b1 c0 c1"
NOTICED_S = 60


@asynccontextmanager
async def old_database(*, is_distant=False, rounds="abc"):
    """Yield a service and an old replica that has trimmed it. Nothing is adopted yet."""
    async with (
        database(in_log=True) as db,
        wp.connect("memory://", runtime=db.store.environment.runtime) as other,
    ):
        if is_distant:
            db.saved = await other.create_log("saved")
        yield db, await (await OldSaver(db.rows, db.saved).open()).save(rounds)


async def snapshots_of(channel):
    return {one.name: [saved.number for saved in one.snapshots] for one in await channel.replicas()}


async def old_objects(log):
    return [one.name for one in await log.objects.list(snapshots.OBJECT_PREFIX)]


async def save_twice(db, **options):
    async with Rows().of(db.rows, db.saved, trim=True, **options) as replica:
        for text in "xy":
            async with db.rows.partition(0).producer() as producer:
                await replica.wait_for(await producer.send(text.encode()))
            await replica.snapshot()


async def check_adopted(db, old):
    assert await snapshots_of(db.rows) == {"state": [3, 2]}
    assert await db.rows.subscriptions() == []
    held = [(at.seq, at.index) for at in (await holds_of(db.rows)).values()]
    assert held == [(at.seq, at.index) for at in old.heads[-1].places]
    with pytest.raises(wp.InvalidRequest, match="newer version"):
        await old.open()


@on_virtual_time
async def test_the_service_adopts_by_itself_and_later_deletes_the_old_parts():
    async with old_database() as (db, old):
        await asyncio.sleep(NOTICED_S)
        await check_adopted(db, old)
        await db.saved.verify()
        assert len(await old_objects(db.saved)) == 6
        with pytest.raises(wp.InvalidRequest, match="replica 'state'"):
            await db.store.delete_log("saved")
        db.saved, log = None, db.saved
        assert await recovered(db) == WHOLE_STATE
        await save_twice(db)
        assert await old_objects(log) == []
        assert await recovered(db) == f"{WHOLE_STATE} x y"


@pytest.mark.parametrize("place", ["own store", "own store, unnamed", "other store"])
@on_virtual_time
async def test_the_first_new_node_need_not_wait_for_the_adoption(place):
    async with old_database(is_distant=place == "other store") as (db, old):
        log, db.saved = db.saved, None if "unnamed" in place else db.saved
        assert await recovered(db) == WHOLE_STATE
        await check_adopted(db, old)
        await save_twice(db)
        assert await old_objects(log) == []
        assert await recovered(db) == f"{WHOLE_STATE} x y"


@on_virtual_time
async def test_a_log_in_another_store_keeps_its_subscription_until_a_new_node_comes():
    async with old_database(is_distant=True) as (db, old):
        await asyncio.sleep(3 * NOTICED_S)
        await old.save("d")
        assert {one.name for one in await db.rows.subscriptions()} == {old.subscription}
        assert await recovered(db) == f"{WHOLE_STATE} d0 d1"


@pytest.mark.parametrize("is_after", [False, True])
@pytest.mark.parametrize(
    ("owner", "step"), [(SnapshotLog, "fence"), (HiddenLog, "put_head"), (Keeper, "release")]
)
@on_virtual_time
async def test_an_interrupted_adoption_loses_nothing_and_is_finished(
    owner, step, is_after, monkeypatch
):
    async def failing(*arguments, **options):
        if is_after:
            await original(*arguments, **options)
        failures.append(step)
        raise wp.Unavailable("the store is away")

    original, failures = getattr(owner, step), []
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store) as db:
            old = await (await OldSaver(db.rows, db.saved).open()).save("abc")
            monkeypatch.setattr(owner, step, failing)
            await asyncio.sleep(NOTICED_S)
            assert failures
            await db.rows.trim("latest")
            assert (await left_in(db.rows)).endswith("c0 c1")
        monkeypatch.undo()
        async with served(store) as db:
            await asyncio.sleep(NOTICED_S)
            old.channel = db.rows
            await check_adopted(db, old)
            assert await recovered(db) == WHOLE_STATE


@on_virtual_time
async def test_a_snapshot_that_is_listed_just_before_the_fence_is_adopted_too(monkeypatch):
    async def save_first(log, listing):
        monkeypatch.undo()
        await old.save("de")
        await log.fence(listing)

    async with old_database() as (db, old):
        monkeypatch.setattr(SnapshotLog, "fence", save_first)
        await asyncio.sleep(NOTICED_S)
        assert await snapshots_of(db.rows) == {"state": [5, 4]}
        assert await recovered(db) == f"{WHOLE_STATE} d0 d1 e0 e1"


@on_virtual_time
async def test_a_subscription_that_a_late_old_node_creates_again_is_removed():
    async with old_database() as (db, old):
        await asyncio.sleep(NOTICED_S)
        await old._release(trims=False)
        await asyncio.sleep(NOTICED_S)
        await check_adopted(db, old)


@pytest.mark.parametrize("is_lost", [False, True])
@on_virtual_time
async def test_a_list_stays_as_it_is_if_a_trimmed_channel_could_start_from_none(is_lost):
    async with old_database() as (db, old):
        for head in old.heads[: 1 + is_lost]:
            await db.saved.objects.delete(old.objects_of(head)[1])
        await asyncio.sleep(NOTICED_S)
        if is_lost:
            assert await snapshots_of(db.rows) == {}
            assert await db.rows.subscriptions()
            await old.open()
        else:
            assert await snapshots_of(db.rows) == {"state": [2]}
            assert await recovered(db) == WHOLE_STATE


@pytest.mark.parametrize("number", [0, 1])
@on_virtual_time
async def test_the_replica_of_one_partition_is_adopted_as_such(number):
    async with database(in_log=True) as db:
        partition = db.rows.partition(number)
        await (await OldSaver(partition, db.saved).open()).save("abc")
        await asyncio.sleep(NOTICED_S)
        assert list(await holds_of(db.rows)) == [(number, "state")]
        assert await db.rows.subscriptions() == []
        assert await recovered(db, partition) == "a0 b0 c0"


@on_virtual_time
async def test_programs_with_one_name_and_different_logs_never_get_each_others_state():
    async with old_database(rounds="") as (db, first):
        second = await OldSaver(db.rows, other := await db.store.create_log("second")).open()
        second.seen = ["only the second has this"]
        await first.save("a")
        await second.save("b")
        await asyncio.sleep(NOTICED_S)
        assert await snapshots_of(db.rows) == {"state": [1], "state@second": [1]}
        assert await db.rows.subscriptions() == []
        assert await recovered(db) == "a0 a1 b0 b1"
        with pytest.raises(wp.InvalidRequest, match="give name='state@second'"):
            await Rows().of(db.rows, other)
        async with (state := Rows()).of(db.rows, other, name="state@second"):
            assert state.seen == second.seen


@pytest.mark.parametrize("is_distant", [False, True])
@on_virtual_time
async def test_a_deleted_replica_is_not_adopted_again(is_distant):
    async with old_database(is_distant=is_distant, rounds="a") as (db, _):
        assert await recovered(db) == "a0 a1"
        await db.rows.delete_replica("state", force=True)
        async with (state := Rows()).of(db.rows, db.saved):
            assert (state.loads, sorted(state.seen)) == (0, ["a0", "a1"])


@on_virtual_time
async def test_a_restored_copy_keeps_its_state_when_its_original_moves_on(tmp_path):
    async with old_database() as (db, _):
        await back_up(db.store, tmp_path)
        parts, source = Parts(channels={"copy": "rows"}), DirectorySource(tmp_path)
        await restore_parts(db.store, db.client.environment, source, parts, lambda *_: None)
        await asyncio.sleep(NOTICED_S)
        await save_twice(db)
        assert await old_objects(db.saved) == []
        db.rows, db.saved = await db.client.open_channel("copy"), None
        assert await db.rows.subscriptions() == []
        assert await recovered(db) == WHOLE_STATE
        await save_twice(db)
        assert await recovered(db) == f"{WHOLE_STATE} x y"


@on_virtual_time
async def test_a_log_that_was_restored_under_another_name_is_adopted_when_it_is_passed(tmp_path):
    async with old_database() as (db, old):
        await back_up(db.store, tmp_path)
        await old.save("de")
        await db.client.delete_channel("rows")
        parts = Parts(channels={"rows": "rows"}, logs={"earlier": "saved"})
        source = DirectorySource(tmp_path)
        await restore_parts(db.store, db.client.environment, source, parts, lambda *_: None)
        await asyncio.sleep(NOTICED_S)
        db.rows, db.saved = await db.client.open_channel("rows"), await db.store.open_log("earlier")
        assert await recovered(db) == WHOLE_STATE


@pytest.mark.parametrize("when", ["before", "meanwhile", "fenced", "after"])
@on_virtual_time
async def test_a_backup_has_the_whole_state_whenever_the_adoption_happens(
    when, tmp_path, monkeypatch
):
    async def away(*_):
        raise wp.Unavailable("the store is away")

    async with old_database() as (db, _):
        if when == "fenced":
            monkeypatch.setattr(adopting.Adopting, "_list", away)
        if when in ("fenced", "after"):
            await asyncio.sleep(NOTICED_S)
        await back_up(db.store, tmp_path, (lambda: recovered(db)) if when == "meanwhile" else None)
        monkeypatch.undo()
        async with restored(db.store, tmp_path) as copy, served(copy) as again:
            again.saved = None
            assert await recovered(again) == WHOLE_STATE
