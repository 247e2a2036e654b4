"""A channel that is restored alone gets its own copies of its snapshots [C1203]."""

import asyncio

import pytest
from tests.unit.tools.backup.place_kit import ignore
from tests.unit.tools.replicas.kit import database

import woodpecker as wp
from woodpecker.streaming.core.replicas import names
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import new_log
from woodpecker.tools.backup.channels import ChannelRestore
from woodpecker.tools.backup.sources import DirectorySource

pytestmark = pytest.mark.usefixtures("no_threads")

anywhere = pytest.mark.parametrize("where", ["hidden", "log"])


@anywhere
@on_virtual_time
async def test_a_copy_is_independent_of_its_original(where):
    async with database(where) as db:
        await db.save("abc")
        await db.site.back_up()
        await db.save("xyz")
        await db.bring_back("copy")
        await db.bring_back("copy")
        assert await db.verify("copy") == [[3, 2], []]
        await (await db.native.open_channel("copy")).trim("latest")
        assert (await db.state("copy"), await db.left("copy")) == ("abc", "c")
        await db.save("de", "copy")
        assert (await db.state("copy"), await db.left("copy")) == ("abcde", "e")
        await db.native.delete_channel("copy")
        assert (await db.state(), await db.verify()) == ("abcxyz", [[6, 5], []])
        await db.native.delete_channel("rows")
        assert await db.stored() == []


@anywhere
@on_virtual_time
async def test_one_tenant_is_rolled_back_and_the_others_keep_their_state(where, tmp_path):
    async with database(where) as db:
        for tenant in ("rows", "other"):
            await db.save("abc", tenant)
        await backup.back_up(db.client, tmp_path, ignore)
        for tenant in ("rows", "other"):
            await db.save("xyz", tenant)
        await db.native.delete_channel("rows")
        await db.bring_back(source=DirectorySource(tmp_path))
        assert (await db.state(), await db.state("other")) == ("abc", "abcxyz")
        await db.site.back_up()
        await db.bring_back("again")
        assert await db.state("again") == "abc"


@on_virtual_time
async def test_the_replicas_of_single_partitions_come_along():
    async with database() as db:
        await db.save("abc", partition=1)
        await db.site.back_up()
        await db.bring_back("copy")
        await db.save("de", "copy", partition=1)
        assert await db.state("copy", partition=1) == "abcde"
        (replica,) = await (await db.native.open_channel("copy")).replicas()
        assert (replica.name, replica.partition) == ("state", 1)


@on_virtual_time
async def test_a_damaged_snapshot_is_left_out_with_all_its_parts(caplog):
    async with database() as db:
        await db.save("abc")
        await db.flip(await db.key_of(3))
        await db.site.back_up()
        await db.bring_back("copy")
        assert "is restored without one snapshot: snapshot 3 is damaged" in caplog.text
        stored = await (await db.hidden("copy")).object_names()
        assert stored and all(f"/{2:020}-" in name for name in stored)
        assert await db.state("copy") == "abc"


@anywhere
@on_virtual_time
async def test_without_a_usable_snapshot_nothing_is_restored_unless_that_is_accepted(where):
    async with database(where) as db:
        await db.save("abc")
        for number in (2, 3):
            await db.flip(await db.key_of(number))
        with pytest.raises(wp.Corrupt):
            await db.site.back_up()
        before = await db.stored(), await db.env.catalog.names()
        with pytest.raises(wp.Corrupt, match=r"cannot start.*--accept-loss"):
            await db.bring_back("copy")
        assert (await db.stored(), await db.env.catalog.names()) == before
        await db.bring_back("copy", accepts_loss=True)
        assert await db.left("copy") == "c"


@pytest.mark.parametrize("is_killed", [False, True])
@on_virtual_time
async def test_an_interrupted_restore_shows_nothing_and_leaves_no_orphan(is_killed, monkeypatch):
    async def failing(*_):
        raise wp.Unavailable("interrupted")

    async with database() as db:
        await db.save("abc")
        await db.site.back_up()
        before = await db.stored()
        with monkeypatch.context() as patch:
            patch.setattr(ChannelRestore, "_restore_groups", failing)
            if is_killed:
                patch.setattr(new_log, "_abandon", failing)
            with pytest.raises(wp.Unavailable):
                await db.bring_back("copy")
        await asyncio.sleep(60)
        assert await db.native.list_channels() == ["rows"]
        assert (await db.stored() == before) != is_killed
        await db.site.back_up()
        async with db.restored() as copy:
            assert len(await copy.env.catalog.names(names.LOG_PREFIX)) == 1
        await db.bring_back("copy")
        assert (await db.state("copy"), len(await db.stored())) == ("abc", 2 * len(before))


@on_virtual_time
async def test_a_copy_never_deletes_its_originals_parts_in_another_store(caplog):
    async with database() as db, wp.connect("memory://", runtime=db.env.runtime) as other:
        db.log = await other.create_log("far")
        await db.save("abc")
        with pytest.raises(wp.Corrupt, match="incomplete"):
            await db.site.back_up()
        with pytest.raises(wp.Corrupt, match=r"log 'far'.*--accept-loss"):
            await db.bring_back("copy")
        await db.bring_back("copy", accepts_loss=True)
        assert "are in log 'far' of memory://" in caplog.text
        await db.save("def", "copy")
        assert (await db.state("copy"), await db.state()) == ("abcdef", "abc")
