"""Logs show the snapshots of channels, and do not let a user destroy them by mistake [C1073] [C1200]."""

import asyncio
import json

import pytest
from tests.unit.tools.replicas.kit import BALLAST, Database, State, database, stopped
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.cli.main import app
from woodpecker.server.findings.replicas import find_replica_needs
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_a_hidden_log_is_not_listed_and_cannot_be_changed(no_threads):
    async with database() as db:
        await db.save("abc")
        name, before = (await db.hidden()).manifest.name, await db.stored()
        assert name not in await db.client.list_logs()
        log = await db.client.open_log(name)
        (cursor,), objects = await log.cursors(), await log.objects.list()
        for attempt in (
            lambda: db.client.delete_log(name),
            lambda: db.client.delete_log(name, force=True),
            lambda: cursor.delete(force=True),
            lambda: cursor.commit(0, data=b""),
            lambda: cursor.attach(data=b""),
            lambda: log.cursor("mine"),
            lambda: log.objects.delete(objects[0].name),
            lambda: log.objects.put("mine", b""),
            lambda: log.alter(retention_age_s=1),
        ):
            with pytest.raises(wp.InvalidRequest, match="woodpecker replica delete"):
                await attempt()
        await db.client.run_background()
        assert (await db.stored(), await db.state()) == (before, "abc")


@pytest.mark.parametrize("freed_by", ["channel", "replica", "moving"])
@on_virtual_time
async def test_a_users_log_stays_while_a_channel_needs_it(freed_by, no_threads):
    async with database("log") as db:
        await db.save("abc")
        found = (await db.log.describe()).snapshots
        assert [(x.channel, x.replica, x.seq) for x in found] == [
            ("rows", "state", n) for n in (3, 2)
        ]
        assert all(x.bytes > len(BALLAST) and x.stored_at_ms for x in found)
        (cursor,) = await db.log.cursors()
        for attempt in (lambda: db.client.delete_log("saved"), cursor.delete):
            with pytest.raises(wp.InvalidRequest, match="`woodpecker replica delete rows state`"):
                await attempt()
        await db.client.run_background()
        assert await db.state() == "abc"
        if freed_by == "channel":
            await db.native.delete_channel("rows")
        elif freed_by == "replica":
            await (await db.native.open_channel("rows")).delete_replica("state", force=True)
        else:
            await db.save("de", snapshots=None)
        assert (await db.log.objects.list(), await db.log.cursors()) == ([], [])
        await db.client.delete_log("saved")


@on_virtual_time
async def test_a_log_of_another_store_knows_its_snapshots_too(no_threads):
    async with database() as db, wp.connect("memory://", runtime=db.env.runtime) as other:
        db.log = await other.create_log("far")
        await db.save("abc")
        assert [(x.channel, x.seq) for x in (await db.log.describe()).snapshots] == [
            ("rows", 3),
            ("rows", 2),
        ]
        with pytest.raises(wp.InvalidRequest, match="in the channel's store, and then"):
            await other.delete_log("far")
        await db.native.delete_channel("rows")
        (cursor,) = await db.log.cursors()
        await cursor.delete(force=True)
        assert await db.log.objects.list() == []
        await other.delete_log("far")


@pytest.mark.parametrize("where", ["hidden", "log"])
@on_virtual_time
async def test_the_service_notices_lost_parts_without_a_load(where, no_threads):
    async with stopped(where) as db:
        async with db.running():
            await db.save("abc")
        await db.remove(await db.key_of(2), await db.key_of(3))
        async with db.running():
            await asyncio.sleep(30)
            (replica,) = await (await db.native.open_channel("rows")).replicas()
            assert ["is missing" in snapshot.damage for snapshot in replica.snapshots] == [True] * 2


@on_virtual_time
async def test_the_status_names_a_log_that_was_deleted_by_force(no_threads, caplog):
    async with database("log") as db:
        await db.save("abc", partition=1)
        assert await find_replica_needs(db.native.environment, db.client) == []
        with pytest.raises(wp.InvalidRequest, match="replica delete rows state --partition 1`"):
            await db.client.delete_log("saved")
        await db.client.delete_log("saved", force=True)
        assert "the snapshots of replica 'state' of channel 'rows:1' are lost" in caplog.text
        (need,) = await find_replica_needs(db.native.environment, db.client)
        assert "Log saved was deleted, and with it snapshots of rows" in need.text


@on_virtual_time
async def test_a_running_replica_makes_up_for_a_deleted_log(no_threads):
    async with database("log") as db:
        await db.save("abc")
        state = State()
        async with await db.replica(state, save=state.save, snapshots=None) as replica:
            await db.client.delete_log("saved", force=True)
            await replica.snapshot()
        assert await db.state(snapshots=None) == "abc"
        assert await find_replica_needs(db.native.environment, db.client) == []
        await db.site.back_up()


@pytest.mark.integration
def test_the_commands_describe_verify_and_protect_a_users_log(tmp_path):
    def run(*words):
        return CliRunner().invoke(app, ["--store", str(tmp_path / "store"), *words])

    async def fill():
        async with (
            wp.connect(tmp_path / "store") as store,
            Standalone(store) as service,
            service.connect() as native,
        ):
            db = Database(store, log=await store.create_log("saved"))
            db.native = native
            await db.save("abc")

    asyncio.run(fill())
    assert "state (channel rows)" in run("log", "describe", "saved").output
    checks = (
        ("log", "verify", "saved"),
        ("channel", "verify", "rows"),
        ("channel", "verify", "rows:1"),
    )
    for words in checks:
        assert "verified snapshot 2 of replica 'state' of channel 'rows'" in run(*words).output
        assert [x["seq"] for x in json.loads(run("-o", "json", *words).stdout)["snapshots"]] == [
            3,
            2,
        ]
    assert run("log", "gc").exit_code == run("backup", str(tmp_path / "backup")).exit_code == 0
    assert "force the deletion" in run("log", "delete", "saved", "--yes").output
    for number in (2, 3):
        (part,) = (tmp_path / "store").rglob(f"woodpecker.replicas/*/{number:020}-*-000000")
        for words in checks:
            assert (result := run(*words)).exit_code == 0, result.output
        part.unlink()
    for words in checks:
        assert "cannot start" in run(*words).output
    assert "are lost with log 'saved'" in run("log", "delete", "saved", "--yes", "--force").output
