"""The rules for a directory that several machines share. ``tests/faults/nfs`` tries them on real NFS."""

import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest
from tests.kit.conformance.object_store import listing, read

import woodpecker as wp
from woodpecker.base.host import filesystems
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.disk.reserve import RESERVE_BYTES, DiskReserve
from woodpecker.log.segments.object.reader import ObjectSource
from woodpecker.log.storage import local_mount
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.tools.backup.copying import back_up

RECORD = "meta/log/orders"


@pytest.fixture
def mount(tmp_path, monkeypatch):
    def mount(kind, options="rw"):
        table = tmp_path / "mountinfo"
        table.write_text(f"40 1 0:50 / / rw - {kind} a:/b {options}\n")
        monkeypatch.setattr(filesystems, "_MOUNTS", table)

    mount("nfs4")
    return mount


@pytest.fixture
async def store(tmp_path, mount):
    store = LocalObjectStore(tmp_path / "root", SystemRuntime())
    yield store
    await store.close()


@pytest.fixture
def hidden(monkeypatch):
    """Paths that seem absent until their directory is opened."""
    paths = set()

    def wrap(name, real):
        def call(path, *args, **kwargs):
            if any(f"{path}/".startswith(f"{one}/") for one in paths):
                raise FileNotFoundError(errno.ENOENT, "cached", path)
            if name == "scandir":
                paths.difference_update({one for one in paths if str(one.parent) == path})
            return real(path, *args, **kwargs)

        return call

    for name in ("open", "stat", "scandir", "unlink"):
        monkeypatch.setattr(os, name, wrap(name, getattr(os, name)))
    return paths


@pytest.mark.parametrize("key", ["a/b/0", RECORD])
async def test_every_call_finds_names_that_were_cached_as_absent(store, tmp_path, hidden, key):
    await store.create(key, b"x")
    everything = list((tmp_path / "root").rglob("*"))
    hidden.update(everything)
    assert await read(store, key) == b"x"
    hidden.update(everything)
    assert await store.head(key) is not None
    hidden.update(everything)
    assert len(await listing(store, key[:-1])) == 1
    hidden.update(everything)
    await store.delete([key])
    hidden.clear()
    assert await store.head(key) is None


async def test_a_miss_on_a_local_disk_is_believed(store, mount, monkeypatch):
    mount("ext4")
    monkeypatch.delattr(local_mount, "_refresh_parent")
    assert await store.head("a/0") is None
    assert await store.head(RECORD) is None


async def test_a_file_that_is_deleted_while_it_is_read_is_not_found(store, monkeypatch):
    def pread(*_):
        store.local_path("a/0").unlink()
        raise OSError(errno.ESTALE, "Stale file handle")

    await store.create("a/0", b"x")
    monkeypatch.setattr(os, "pread", pread)
    with pytest.raises(wp.NotFound):
        await store.get("a/0")


async def test_nfs_3_finds_versions_that_its_listing_lacks(store, mount, monkeypatch):
    mount("nfs", "rw,vers=3,lookupcache=pos")
    await store.replace(RECORD, b"new", etag=await store.create(RECORD, b"old"))
    monkeypatch.setattr("woodpecker.log.storage.local_records._numbers", lambda *_: [1])
    assert await read(store, RECORD) == b"new"


@pytest.mark.parametrize(
    ("kind", "advice"), [("nfs", "lookupcache=positive"), ("fuse.sshfs", "sshfs cannot sync")]
)
async def test_a_mount_that_can_lose_writes_is_only_read(store, mount, kind, advice):
    mount(kind, "rw,vers=3")
    for change in (store.create("a/0", b"x"), store.delete(["a/0"]), store.delete([RECORD])):
        with pytest.raises(wp.InvalidRequest, match=advice):
            await change
    assert await store.head("a/0") is None


async def test_no_export_or_backup_is_written_where_its_name_cannot_be_synced(tmp_path, mount):
    async with wp.connect(tmp_path / "store", background=False) as client:
        log = await client.create_log("orders")
        mount("fuse.sshfs")
        with pytest.raises(wp.InvalidRequest, match="sshfs cannot sync"):
            await log.export(str(tmp_path / "copy"))
        with pytest.raises(wp.InvalidRequest, match="sshfs cannot sync"):
            await back_up(client, tmp_path / "copy", lambda *_: None)
    assert not list(tmp_path.glob("copy*"))


async def test_the_exporting_machine_writes_objects_too(tmp_path, mount):
    async with wp.connect(tmp_path / "s", background=False) as remote:
        mount("ext4")
        async with wp.connect(tmp_path / "s", background=False) as exporter:
            log = await exporter.create_log("orders")
            assert (await log.describe()).options.mode == "object"
        assert await (await remote.open_log("orders")).tail() == 0


async def test_an_open_file_segment_is_not_taken_over_through_nfs(tmp_path, mount):
    mount("ext4")
    async with wp.connect(tmp_path / "s", background=False) as client:
        log = await client.create_log("orders")
        writer = await log.open_writer()
        await writer.append(b"paid")
        mount("nfs4")
        with pytest.raises(wp.Unavailable, match="cannot be fenced"):
            await log.open_writer()
        assert (await log.recover(accept_loss=True)).next_seq == 1
        with suppress(wp.Fenced):
            await writer.close()


async def test_a_full_share_is_trimmed_and_its_log_deleted(tmp_path, mount, monkeypatch):
    reserve, real_write = tmp_path / "s" / "metadata-reserve", os.write

    def free_bytes(*_):
        return RESERVE_BYTES - reserve.stat().st_size

    def write(fd, data):
        if not free_bytes():
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_write(fd, data)

    async with wp.connect(tmp_path / "s", background=False) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append(b"x")
        with monkeypatch.context() as full:
            full.setattr(os, "write", write)
            full.setattr(DiskReserve, "_free_bytes", free_bytes)
            with pytest.raises(wp.Unavailable, match="free space"):
                await client.environment.adapters.objects("").create("a/0", bytes(1000))
            assert (await log.trim(before=1)).trim_point == 1
            await client.delete_log("orders")
    assert free_bytes() == 0


@pytest.mark.parametrize("lost", [0, 2])
async def test_blocks_beyond_a_lost_one_are_not_dropped_silently(tmp_path, mount, lost):
    async with (
        wp.connect(tmp_path / "s", background=False) as first,
        wp.connect(tmp_path / "s", background=False) as second,
    ):
        writer = await (await first.create_log("orders")).open_writer()
        for _ in range(4):
            await writer.append(b"payload")
        files = sorted(one for one in (tmp_path / "s").rglob("*") if one.is_file())
        [one for one in files if b"payload" in one.read_bytes()][lost].unlink()
        log = await second.open_log("orders")
        for call in (log.verify, log.open_writer, log.verify):
            with pytest.raises(wp.Corrupt, match="beyond a gap"):
                await call()
        assert (await log.recover(accept_loss=True)).loss.from_seq == lost
        assert (await log.verify()).entries == lost
        with suppress(wp.Fenced):
            await writer.close()


async def test_a_writer_that_overtakes_verify_leaves_no_gap(monkeypatch):
    check_rest = ObjectSource.check_rest

    async def write_first(source):
        for _ in range(3):
            await writer.append(b"later")
        await check_rest(source)

    async with wp.connect("memory://", background=False) as client:
        log = await client.create_log("orders")
        async with await log.open_writer() as writer:
            await writer.append(b"first")
            monkeypatch.setattr(ObjectSource, "check_rest", write_first)
            assert (await log.verify()).entries == 1


@pytest.mark.parametrize(
    "name", [b"donn\xc3\xa9es", b"\xe9", b"a b\\040\n", b"a\xc2\xa0\xe2\x80\xa8\rb"]
)
def test_the_name_of_a_mount_point_makes_no_difference(tmp_path, monkeypatch, name):
    listed = name.replace(b"\\", b"\\134").replace(b" ", b"\\040").replace(b"\n", b"\\012")
    table = tmp_path / "mountinfo"
    table.write_bytes(
        b"1 1 8:1 / / rw - ext4 /dev/a rw\n2 1 0:50 / /%s rw - nfs4 a:/b rw\n" % listed
    )
    monkeypatch.setattr(filesystems, "_MOUNTS", table)
    assert filesystems.file_system_of(Path("/", os.fsdecode(name), "store")) == "nfs4"
    assert filesystems.file_system_of(Path("/store")) == "ext4"
