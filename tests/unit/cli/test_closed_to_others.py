"""Other users of the machine can read nothing that Woodpecker creates, whatever the umask is."""

import os
import stat
import tempfile
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.app.client import check_for_server
from woodpecker.base.host.permissions import close_to_others, others_can_read


@pytest.fixture
def folder():
    """A directory that other users can reach, unlike ``tmp_path``."""
    umask = os.umask(0)
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)
    os.umask(umask)


def open_in(folder):
    return [path for path in folder.rglob("*") if path.stat().st_mode & stat.S_IRWXO]


async def write(store, **options):
    async with wp.connect(store, **options) as client:
        log = await client.create_log("orders", exist_ok=True)
        async with await log.open_writer() as writer:
            await writer.append(b"paid")
        await client.run_background()


async def old_store(store, **options):
    await write(store, **options)
    for path in store.parent.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)


def test_stores_backups_exports_and_restored_stores(folder):
    cli = Cli(str(folder / "store"))
    cli.ok("log", "create", "orders")
    cli.ok("log", "create", "far", "--mode", "object")
    (folder / "orders.wal.part").touch(0o666)
    cli.ok("export", "orders", str(folder / "orders.wal"))
    cli.ok("backup", str(folder / "plain"))
    cli.ok("backup", (folder / "place").as_uri())
    Cli(str(folder / "restored")).ok("restore", str(folder / "plain"))
    assert {path.name for path in folder.iterdir()} >= {"orders.wal", "plain", "place", "restored"}
    assert open_in(folder) == []


async def test_a_buffer_and_metadata_of_their_own(folder):
    places = {name: (folder / name).as_uri() for name in ("buffer", "metadata")}
    async with wp.connect(folder / "store", **places) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append(b"paid")
            assert list(folder.rglob("*.seg"))
            assert list(folder.rglob("*-wal"))
            assert open_in(folder) == []


async def test_a_writer_closes_an_open_store_and_a_reader_leaves_it(folder, caplog):
    await old_store(store := folder / "store")
    async with wp.connect(store, read_only=True):
        assert others_can_read(store)
    await write(store)
    await write(store)
    assert stat.S_IMODE(store.stat().st_mode) == 0o750
    assert caplog.text.count("cluster secret --renew") == 1
    await check_for_server(str(store), None)


async def test_a_directory_with_other_things_keeps_its_mode(folder):
    metadata = (folder / "etc").as_uri()
    await old_store(store := folder / "store", metadata=metadata)
    for directory in (store, folder / "etc"):
        (directory / "notes").touch()
    await write(store, metadata=metadata)
    assert all(map(others_can_read, (store / "notes", folder / "etc/notes")))
    assert not any(map(others_can_read, (store / "objects", folder / "etc/metadata.sqlite")))
    await check_for_server(str(store), metadata)


def test_a_directory_for_everybody_keeps_its_mode(folder):
    folder.chmod(0o1777)
    assert not close_to_others(folder)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o1777


async def test_a_server_refuses_a_store_that_is_still_open(folder):
    await old_store(store := folder / "my store")
    with pytest.raises(wp.InvalidRequest, match=f"chmod o-rwx '{store}/metadata.sqlite'"):
        await check_for_server(str(store), None)


@pytest.mark.integration
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to act for other users: run it as root")
@pytest.mark.parametrize("mode", [0o770, 0o2770], ids=oct)
async def test_users_of_one_group_share_a_store(folder, mode):
    await write(folder / "first")  # loads what it needs: this Python may be closed to others
    (store := folder / "store").mkdir()
    os.chown(store, 0, 60000)
    store.chmod(mode)
    os.umask(0o022)
    groups = os.getgroups()
    os.setgroups([60000])
    try:
        for user in (60001, 60002, 60001):
            os.setresgid(user, user, 0)
            os.setresuid(user, user, 0)
            await write(store)
            os.setresuid(0, 0, 0)
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(0, 0, 0)
        os.setgroups(groups)
    async with wp.connect(store) as client:
        assert len([entry async for entry in (await client.open_log("orders")).read()]) == 3
    assert open_in(folder) == []
