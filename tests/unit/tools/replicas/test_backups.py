"""A backup has the snapshots that fit its cut, and a restore brings them back [C852] [C1201]."""

from contextlib import asynccontextmanager

import pytest
from tests.unit.tools.backup.kit import back_up, restored
from tests.unit.tools.backup.place_kit import ignore
from tests.unit.tools.replicas.kit import BALLAST, Database, database

import woodpecker as wp
from woodpecker.log.cursor import cursors_of
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.requests import replicas as requests
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import DirectorySource

pytestmark = pytest.mark.usefixtures("no_threads")

anywhere = pytest.mark.parametrize("where", ["hidden", "log"])


def once(monkeypatch, owner, name, meanwhile, *, after=False):
    """Run ``meanwhile`` before, or after, the first call of a coroutine function."""
    original = getattr(owner, name)

    async def delayed(*arguments):
        monkeypatch.setattr(owner, name, original)
        result = await original(*arguments) if after else None
        await meanwhile()
        return result if after else await original(*arguments)

    monkeypatch.setattr(owner, name, delayed)


@anywhere
@on_virtual_time
async def test_a_restored_store_has_the_state_and_goes_on_trimming(where):
    async with database(where) as db:
        await db.save("abc")
        await db.site.back_up()
        await db.save("xy")
        async with db.restored() as copy:
            assert await copy.verify() == [[3, 2], []]
            with pytest.raises(wp.InvalidRequest, match="snapshots"):
                await copy.client.delete_log(
                    "saved" if copy.log else (await copy.hidden()).manifest.name
                )
            async with copy.running():
                assert await copy.state() == "abc"
                await copy.save("de")
                assert (await copy.state(), await copy.left()) == ("abcde", "e")


@anywhere
@on_virtual_time
async def test_savers_beside_a_backup_leave_it_a_snapshot_that_fits(where, tmp_path, monkeypatch):
    async with database(where) as db:
        await db.save("ab")
        before = [key.partition("/")[2] for key in await db.stored()]
        once(monkeypatch, backup.planning, "plan_alone", lambda: db.save("cde"))
        await back_up(db.client, tmp_path, lambda: db.save("fgh"))
        async with restored(db.client, tmp_path) as store, Database(store).running() as copy:
            copy.log = db.log and await store.open_log("saved")
            assert sorted(key.partition("/")[2] for key in await copy.stored()) == sorted(before)
            assert await copy.state() == "abcde"


@pytest.mark.parametrize("is_after_cut", [False, True])
@pytest.mark.parametrize("has_other", [False, True])
@on_virtual_time
async def test_a_replica_may_begin_during_a_backup(has_other, is_after_cut, monkeypatch):
    async with database() as db:
        await db.send("a")
        if has_other:
            await db.save("b", name="other")
        step = "find_cut" if is_after_cut else "plan_alone"
        once(monkeypatch, backup.planning, step, lambda: db.save("cdef"), after=is_after_cut)
        once(monkeypatch, backup.copying._Copier, "fold_all", lambda: db.save("xyz"))
        await db.site.back_up()
        async with db.restored() as copy, copy.running():
            await copy.verify()
            state = await copy.state()
            # A new hidden log makes the backup look for its cut again.
            assert state == "a" + "b" * has_other + "cdef" * (not (has_other and is_after_cut))
            listed = {one.name for one in await (await copy.native.open_channel("rows")).replicas()}
            assert ("state" in listed) == ("c" in state)


@pytest.mark.parametrize("step", ["plan_alone", "fold_all"])
@pytest.mark.parametrize("what", ["channel", "replica"])
@anywhere
@on_virtual_time
async def test_a_deletion_during_a_backup_is_in_it_whole_or_not(where, what, step, monkeypatch):
    async def delete():
        if what == "channel":
            await db.native.delete_channel("rows")
        else:
            await (await db.native.open_channel("rows")).delete_replica("state", force=True)

    async with database(where) as db:
        await db.save("abc")
        once(
            monkeypatch,
            backup.planning if step == "plan_alone" else backup.copying._Copier,
            step,
            delete,
        )
        await db.site.back_up()
        async with db.restored() as copy, copy.running():
            if step == "fold_all":
                assert await copy.state() == "abc"
            elif what == "channel":
                assert await copy.native.list_channels() == []
                assert not await copy.env.catalog.names(names.LOG_PREFIX)
            else:
                # The deletion waits for the backup, so the replica still has its holds at the cut.
                assert await copy.state() == "abc"


@on_virtual_time
async def test_a_restore_has_neither_leases_nor_unfinished_uploads():
    async with database() as db:
        await db.save("ab")
        ref, hidden = requests.ReplicaRef(channel="rows", name="state"), await db.hidden()
        ask = db.native.environment
        await ask_coordinator(ask, requests.BeginLoad(replica=ref, session="a"), "load")
        begun = await ask_coordinator(
            ask, requests.BeginSave(replica=ref, session="b", known=2), ""
        )
        await hidden.objects.put(begun.folder.prefix + names.part_name(3, begun.token, 0), b"part")
        assert (record := await db.record()).saving and record.pinned
        await db.site.back_up()
        async with db.restored() as copy:
            record = await copy.record()
            assert (record.saving, record.pinned, record.next_number) == (None, (), 4)
            assert len(await copy.stored()) == len(await db.stored()) - 1


@anywhere
@on_virtual_time
async def test_a_place_gets_each_part_once(where):
    async with database(where) as db:
        await db.save("ab")
        assert (await db.site.back_up()).sent_bytes > 2 * len(BALLAST)
        await db.send("c")
        assert (await db.site.back_up()).sent_bytes < len(BALLAST) / 3
        async with db.restored() as copy, copy.running():
            assert await copy.state() == "abc"


@pytest.mark.parametrize("harm", ["flip", "remove"])
@pytest.mark.parametrize("end", ["000000", "head"])
@anywhere
@on_virtual_time
async def test_a_backup_is_incomplete_once_no_snapshot_is_intact(where, end, harm, caplog):
    async with database(where) as db:
        await db.save("abc")
        await getattr(db, harm)(await db.key_of(3, end))
        good = await db.site.back_up()
        assert "snapshot 3 is damaged" in caplog.text
        assert await db.verify() == [[2], [3]]
        await getattr(db, harm)(await db.key_of(2, end))
        for check in (db.site.back_up, db.verify):
            with pytest.raises(wp.Corrupt, match="replica 'state' of channel 'rows' cannot start"):
                await check()
        await backup.prune(db.site.place(), keep=1)
        async with db.restored(good.name) as copy, copy.running():
            assert await copy.state() == "abc"


@pytest.mark.parametrize("trim", [False, True])
@on_virtual_time
async def test_a_backup_without_the_users_log_is_incomplete(trim):
    async with database("log") as db:
        await db.save("abc", trim=trim)
        await db.client.delete_log("saved", force=True)
        with pytest.raises(wp.Corrupt, match="in log 'saved', which the backup lacks"):
            await db.site.back_up()
        await (await db.native.open_channel("rows")).delete_replica("state", force=True)
        await db.site.back_up()


@on_virtual_time
async def test_snapshots_in_another_store_are_missed_once_the_channel_is_trimmed(caplog):
    async with database() as db, wp.connect("memory://", runtime=db.env.runtime) as other:
        db.log = await other.create_log("far")
        await db.save("abc", trim=False)
        await db.site.back_up()
        assert "back up log 'far' of memory://" in caplog.text
        await db.save("def")
        with pytest.raises(wp.Corrupt, match=r"incomplete.*log 'far' of memory://"):
            await db.site.back_up()


@on_virtual_time
async def test_a_forced_trim_past_all_snapshots_only_warns(caplog):
    async with database() as db:
        await db.save("ab")
        await db.send("c")
        await (await db.native.open_channel("rows")).trim("latest", force=True)
        await db.site.back_up()
        assert "the backup lacks nothing that the store had" in caplog.text
        with pytest.raises(wp.Corrupt, match="cannot start"):
            await db.verify()


@on_virtual_time
async def test_a_backup_of_a_lost_record_is_incomplete_and_keeps_what_a_repair_needs():
    async with database() as db:
        await db.save("abc")
        log_id = (await db.hidden()).manifest.log_id
        await cursors_of(db.env).delete(log_id, names.cursor_name("state", -1))
        for check in (db.site.back_up, db.verify):
            with pytest.raises(
                wp.Corrupt, match=r"list of snapshots .* is gone.*woodpecker repair"
            ):
                await check()
        async with db.restored((await db.site.names())[-1], accepts_loss=True) as copy:
            await copy.repair()
            async with copy.running():
                assert await copy.state() == "abc"


@on_virtual_time
async def test_a_lost_copy_of_a_hidden_log_is_named_and_its_holds_can_be_released(tmp_path):
    async with database() as db, wp.connect("memory://", runtime=db.env.runtime) as store:
        await db.save("abc")
        await back_up(db.client, tmp_path)
        (tmp_path / "logs" / f"{(await db.hidden()).manifest.name}.wal").unlink()
        with pytest.raises(wp.Corrupt, match=r"snapshots of its replicas are lost.*--accept-loss"):
            await db.bring_back("copy", source=DirectorySource(tmp_path))
        with pytest.raises(wp.Corrupt, match=r"log 'stream\.s.*is missing"):
            await backup.restore(store, tmp_path, ignore)
        await backup.restore(store, tmp_path, ignore, choices=Choices(accepts_loss=True))
        findings = await (copy := Database(store)).try_repair()
        assert "which has no usable snapshot" in findings.unknown[-1]
        async with copy.running():
            rows = await copy.native.open_channel("rows")
            await rows.delete_replica("state", force=True)
            await rows.trim("latest")
            assert await copy.left() == ""


@on_virtual_time
async def test_a_backup_without_holds_is_not_good_if_savers_overtake_it(tmp_path, monkeypatch):
    @asynccontextmanager
    async def not_holding(*_):
        yield

    monkeypatch.setattr(backup.planning, "holding", not_holding)
    async with database() as db:
        await db.save("ab")
        once(monkeypatch, backup.copying._Copier, "fold_all", lambda: db.save("cde"), after=True)
        with pytest.raises(wp.Corrupt, match=r"incomplete.*cannot start"):
            await back_up(db.client, tmp_path)


@on_virtual_time
async def test_a_restored_store_and_its_original_leave_each_others_parts_in_another_store():
    async with database() as db, wp.connect("memory://", runtime=db.env.runtime) as other:
        db.log = await other.create_log("far")
        await db.save("abc")
        with pytest.raises(wp.Corrupt, match="incomplete"):
            await db.site.back_up()
        (name,) = await db.site.names()
        async with db.restored(name, accepts_loss=True) as copy, copy.running():
            copy.log = db.log
            await copy.save("xyz")
            assert await db.state() == "abc"
            await db.save("defg")
            assert await copy.state() == "abcxyz"
            assert await db.state() == "abcdefg"
