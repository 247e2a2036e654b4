"""Backups of a log with an archive contain every slice, and the restored store frees space on its own."""

import asyncio

import pytest
from tests.unit.streaming.node.archive_kit import rewrite
from tests.unit.streaming.node.kit import VCID, produce
from tests.unit.streaming.node.test_archive_linking import fill, linking_log, message
from tests.unit.streaming.node.test_freeing import (
    OTHER,
    SETTLE_S,
    named_by,
    objects_of,
    read,
    shared_log,
)
from tests.unit.tools.backup.test_live_backup import back_up, during, restored

import woodpecker as wp
from woodpecker.log.export import export
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.batch_meta import Delete
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.index import read_index

pytestmark = pytest.mark.usefixtures("no_threads")


async def archived(cluster, producing):
    for vcid in (VCID, OTHER):
        last = await producing.put(b"old", vcid=vcid)
    await asyncio.sleep(SETTLE_S)
    assert await cluster.log.earliest() > last.seq


def delete_other_during_the_copy(monkeypatch, member):
    async def delete():
        if OTHER in member.leader.sequencer.fold.vchannels:
            member.leader.sequencer.write_entry(Delete(), vcid=OTHER)
            await asyncio.sleep(SETTLE_S)

    during(monkeypatch, export._Export, "_write_segments", after=delete)


@on_virtual_time
async def test_objects_that_die_during_a_backup_stay_until_it_ends(tmp_path, monkeypatch):
    async with shared_log() as (cluster, member, producing):
        await archived(cluster, producing)
        delete_other_during_the_copy(monkeypatch, member)
        await back_up(cluster, tmp_path)
        assert len(await objects_of(cluster)) == 2
        await asyncio.sleep(SETTLE_S)
        assert len(await objects_of(cluster)) == 1
    async with restored(tmp_path) as (copy, member):
        assert await read(copy, member, 1, vcid=OTHER) == [b"old"]


@on_virtual_time
async def test_a_backup_that_lacks_a_slice_fails(tmp_path, monkeypatch):
    async with shared_log() as (cluster, member, producing):
        await archived(cluster, producing)
        await cluster.log.objects.delete(min(named_by(member)))
        with pytest.raises(wp.Corrupt, match=r"incomplete.*archive"):
            await back_up(cluster, tmp_path)
        assert read_index(tmp_path / "backup.json").backup.lacks

        # Older programs make no such check, so the restore makes it too.
        monkeypatch.setattr("woodpecker.tools.backup.copying.own_objects", lambda *_: [])
        await back_up(cluster, tmp_path / "unchecked")
    with pytest.raises(wp.Corrupt, match="lacks 1 object of its archive"):
        async with restored(tmp_path / "unchecked"):
            pass


@pytest.mark.deep
@on_virtual_time
async def test_a_restored_store_archives_and_frees_without_touching_the_original(tmp_path):
    async with shared_log() as (cluster, member, producing):
        await archived(cluster, producing)
        await back_up(cluster, tmp_path)
        original = await objects_of(cluster)
        async with restored(tmp_path) as (copy, new):
            last = await (await produce(copy, new, "b")).put(b"new")
            new.leader.sequencer.write_entry(Delete(), vcid=OTHER)
            await asyncio.sleep(600)
            assert await copy.log.earliest() > last.seq
            assert await objects_of(copy) == named_by(new)
            assert len(original - named_by(new)) == 1
            assert await read(copy, new, 2) == [b"old", b"new"]
        assert await objects_of(cluster) == original
        assert await read(cluster, member, 1, vcid=OTHER) == [b"old"]


@pytest.mark.parametrize("is_in_file", [True, False])
@on_virtual_time
async def test_a_backup_checks_both_parts_of_a_slice_with_links(tmp_path, is_in_file):
    async with linking_log() as (cluster, member, producing):
        await fill(member, producing)
        await asyncio.sleep(30)
        await back_up(cluster, tmp_path / "sound")
        (slice_,) = member.leader.sequencer.fold.archives[VCID].slices
        token, _ = slice_.uses[is_in_file]
        name = name_of(member.leader.sequencer.fold.archive_objects[token])
        old = message(4) if is_in_file else b"\xc4\x01k"
        await rewrite(cluster, name, lambda data: data.replace(old, old[:-1] + b"?"))
        with pytest.raises(wp.Corrupt, match=f"channel 'c{VCID}' .*damaged"):
            await back_up(cluster, tmp_path / "damaged")
    async with restored(tmp_path / "sound") as (copy, member):
        assert await read(copy, member, 12) == [*map(message, range(12))]
