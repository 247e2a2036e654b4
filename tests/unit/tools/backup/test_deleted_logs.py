"""The data of a deleted log stays until a running backup has copied it [L33]."""

import asyncio

import pytest
from tests.unit.log.test_quorum_rolls import LOG, NAME, a_site
from tests.unit.tools.backup.place_kit import entries_of, ignore, site

import woodpecker as wp
from woodpecker.log.cursor import cursors_of
from woodpecker.log.export import export
from woodpecker.log.formats.holds import encode_holders
from woodpecker.log.rules.holds import CURSOR, LASTS_MS
from woodpecker.log.upkeep import deletion
from woodpecker.log.upkeep.holds import holding
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup


def before(monkeypatch, owner, method, action):
    original = getattr(owner, method)

    async def delayed(*arguments):
        monkeypatch.setattr(owner, method, original)
        await action()
        return await original(*arguments)

    monkeypatch.setattr(owner, method, delayed)


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["file", "object"])
@pytest.mark.parametrize("ending", ["sealed", "fenced", "forced", "created again"])
def test_a_log_that_is_deleted_before_its_turn_is_copied(mode, ending, monkeypatch, tmp_path):
    async def work():
        async def end_the_job():
            if ending == "sealed":
                await writer.close()
                await store.run_background()
            await store.delete_log("job", force=ending == "forced")
            assert await store.list_logs() == []
            if ending == "created again":
                await store.create_log("job")
            await store.run_background()
            env = store.environment
            await deletion.drop_dead_files(env, (await env.catalog.load("job")).manifest)

        async with wp.connect(str(tmp_path / "store"), background=False) as store:
            log = await store.create_log("job", mode=mode)
            await log.objects.put("result", b"precious")
            writer = await log.open_writer()
            await writer.append(b"precious")
            saved = await entries_of(store)
            before(monkeypatch, backup.copying._Copier, "_copy_plain", end_the_job)
            await backup.back_up(store, tmp_path / "saved", ignore)
        async with wp.connect("memory://") as copy:
            await backup.restore(copy, tmp_path / "saved", ignore)
            assert await entries_of(copy) == saved

    asyncio.run(work())
    files = [one for one in (tmp_path / "store").rglob("*") if one.is_file()]
    assert not [one for one in files if b"precious" in one.read_bytes()]


@on_virtual_time
async def test_a_backup_that_loses_its_hold_does_not_miss_objects_silently(monkeypatch, no_threads):
    async def lose_everything():
        await here.store.delete_log("job")
        await cursors_of(here.store.environment).purge(log.log_id)
        await here.store.run_background()

    async with site() as here:
        log = await here.append("job", 1)
        await log.objects.put("result", b"done")
        before(monkeypatch, export._Export, "_write_objects_of", lose_everything)
        with pytest.raises(wp.NotFound, match="log 'job' is missing"):
            await here.back_up()


@on_virtual_time
async def test_a_killed_backup_keeps_the_data_only_until_its_hold_expires(no_threads):
    async with site() as here:
        log = await here.append("job", 1, 5_000)
        holders = encode_holders({"dead": here.runtime.now_us() // 1000 + LASTS_MS})
        await (await log.cursor(CURSOR)).commit(0, data=holders)
        await here.store.delete_log("job")
        for is_kept in (True, False):
            await here.store.run_background()
            objects = here.source.inner._bucket.objects
            assert any(len(one.data) > 5_000 for one in objects.values()) == is_kept
            assert (f"{log.log_id}/deleted" in objects) == is_kept
            await asyncio.sleep(LASTS_MS / 1000)


@on_virtual_time
async def test_a_held_log_of_mode_quorum_outlives_the_blocks_on_its_nodes():
    async with a_site() as here:
        await (await here.writer()).append(b"precious")
        async with holding(here.env, NAME, LOG):
            await deletion.delete_log(here.env, NAME)
            for number in (1, 2, 3):
                here.cluster.node(number).raise_floor(LOG)
            log = wp.Log(backup.copying.seeing_deleted(here.env), NAME, LOG)
            assert [one.payload async for one in log.read()] == [b"precious"]
