"""Linked files in a real directory."""

import asyncio
import shutil
import subprocess

import pytest
from tests.integration.stores.test_full_disk import fill
from tests.kit.linked_files import linked_files
from tests.simulation.linked_store import KAFKA, NATIVE, faster, filled
from tests.unit.cli.kit import Cli
from tests.unit.tools.repair.kit import Store

import woodpecker as wp
from woodpecker.log.disk import direct_file
from woodpecker.log.upkeep import holds
from woodpecker.streaming import standalone
from woodpecker.streaming.core.archive import linking

LARGE_BYTES = 200_000


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    settings = faster(60, archive_link_round_bytes=1)
    monkeypatch.setattr(standalone, "SETTINGS", settings)
    # However busy the machine is, a round waits until its segment is sealed.
    monkeypatch.setattr(linking, "SEAL_PATIENCE", 60)
    # The log then tries to shorten these segments in steps when it deletes them.
    monkeypatch.setattr(direct_file, "FREE_AT_ONCE_BYTES", 1 << 20)


def names_of(store):
    return {path.stat().st_nlink for path in linked_files(store)}


async def test_linked_files_outlive_their_segments_a_copy_and_a_repair(tmp_path):
    store, copy = tmp_path / "store", tmp_path / "copy"
    async with filled(wp.connect(store), LARGE_BYTES) as channels:
        await channels.until(lambda: names_of(store) == {1})
        log = channels.leaders[0].log
        async with holds.holding(log._env, log.name, log.log_id):
            await channels.fill(is_trimmed=False)
            await channels.check()
            assert 2 in names_of(store)
            await asyncio.to_thread(subprocess.run, ["cp", "-r", store, copy], check=True)
        await channels.stop()
        shutil.rmtree(store)
        assert names_of(copy) == {1}
        async with wp.connect(copy, background=False) as client:
            await Store(client).put_back()
            await Store(client).repair()
        await channels.start(wp.connect(copy))
        await channels.fill()
        await channels.check()

        trace = channels.sent[KAFKA, 0][0].trace
        (path,) = (one for one in linked_files(copy) if trace in one.read_bytes())
        with path.open("r+b") as file:
            file.seek(path.read_bytes().index(trace))
            file.write(bytes([trace[0] ^ 1]))
        error = await asyncio.to_thread(Cli(str(copy)), "channel", "verify", KAFKA)
        assert error.exit_code and path.name[-16:] in error.stderr
        assert "offsets 0 to 2 " in error.stderr
        del channels.sent[KAFKA, 0]
        await channels.check()


async def test_a_full_disk_with_linked_files_is_read_and_a_deletion_makes_room(
    small_disk, tmp_path
):
    """A short disk links nothing, so the store is written elsewhere."""
    store = small_disk / "store"
    async with filled(wp.connect(tmp_path / "store"), LARGE_BYTES) as channels:
        await channels.stop()
        subprocess.run(["cp", "-a", tmp_path / "store", store], check=True)
        await channels.start(wp.connect(store))
        assert linked_files(store)
        await channels.until(lambda: channels.leaders[0].disk.room.is_short)
        fill(small_disk)
        await channels.check()
        for name in (NATIVE, KAFKA):
            await channels.client.delete_channel(name)
            channels.forget(name)
        await channels.until(lambda: not linked_files(store))
        await channels.check()
