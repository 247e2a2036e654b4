"""The bytes of snapshots: what is uploaded and downloaded, and what damage and careless engines do."""

import asyncio
import mmap
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from dataclasses import replace
from pathlib import Path

import pytest
from tests.processes import clean_env, running
from tests.seeds import seeds
from tests.unit.log.writing_kit import BucketWorld

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.formats import snapshot_index
from woodpecker.log.formats.records import digest_of
from woodpecker.log.replicas import local_files, reading, uploading
from woodpecker.log.replicas.part_store import LogPartStore
from woodpecker.log.replicas.replica_base import StateFunctions
from woodpecker.log.replicas.transfer import Transfer, verify
from woodpecker.log.rules import snapshot_parts as rules
from woodpecker.log.rules.snapshot_parts import Contents, IndexedFile, Root, SnapshotObject
from woodpecker.testing.virtual import on_virtual_time

PART, OBJECT = 1 << 10, 16 << 10
FUNCTIONS = StateFunctions(len, None, None)


@pytest.fixture(autouse=True)
def _small_sizes(monkeypatch, tmp_path):
    monkeypatch.setattr(rules, "LEAST_PART_BYTES", PART)
    monkeypatch.setattr(rules, "GAP_BYTES", 2 * PART)
    for module in (rules, reading, uploading):
        monkeypatch.setattr(module, "OBJECT_BYTES", OBJECT)
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))


class Watched(LogPartStore):
    """A log's objects, with counts of the bytes that move. ``before`` can delay or fail a request."""

    def __init__(self, log):
        super().__init__(log._env, log.name, log.log_id, "parts/")
        self.log, self.saves = log, 0
        self.put_bytes = self.got_bytes = self.gets = 0

    async def before(self, name):
        pass

    async def put(self, name, data, need):
        await self.before(name)
        await super().put(name, data, need)
        self.put_bytes += len(data)

    async def get(self, name, start, length):
        await self.before(name)
        self.got_bytes, self.gets = self.got_bytes + length, self.gets + 1
        return await super().get(name, start, length)

    async def damage(self, name, how):
        data = bytes(await self.log.objects.get(f"parts/{name}"))
        await self.log.objects.delete(f"parts/{name}")
        if how != "missing":
            wrong = data[:1] if how == "short" else bytes(byte ^ 1 for byte in data)
            await self.log.objects.put(f"parts/{name}", wrong)

    async def save(self, transfer, function, base=None, form="stream", after=lambda: None):
        self.saves, self.put_bytes, self.got_bytes = self.saves + 1, 0, 0
        async with transfer.draft(form) as draft:
            await draft.fill(FUNCTIONS.use_file, function)
            after()
            return await draft.upload(self, lambda at, n=self.saves: f"{n}-{at}", base)

    async def store(self, data, base=None, transfer=None):
        transfer = transfer or Transfer(self._env.runtime)
        return await self.save(transfer, lambda file: file.write(data), base)

    async def load(self, contents, transfer=None, use=None):
        self.got_bytes, self.gets, found = 0, 0, []

        async def call(target):
            found.append((use or (tree_of if isinstance(target, Path) else _read))(target))

        transfer = transfer or Transfer(self._env.runtime)
        async with transfer.fetch(self, contents, "snapshot 7") as fetched:
            await fetched.use(call)
        return found[0]

    async def node(self, folder):
        await (transfer := Transfer(self._env.runtime, folder)).open()
        return transfer


def _read(file):
    return file.read()


def noise(size_bytes, seed=0):
    return random.Random(seed).randbytes(size_bytes)


def tree_of(path):
    found = {os.fsencode(x.relative_to(path)): x for x in path.rglob("*")}
    return {name: x.read_bytes() if x.is_file() else None for name, x in found.items()}


async def new_place():
    return Watched((await BucketWorld().create()).log())


@pytest.fixture
async def real_place():
    async with wp.connect("memory://") as client:
        yield Watched(await client.create_log("parts"))


def linking(source):
    return lambda path: shutil.copytree(source, path, copy_function=os.link, dirs_exist_ok=True)


@pytest.fixture
def engine(tmp_path):
    (folder := tmp_path / "engine").mkdir()
    for number in range(4):
        (folder / f"{number}.sst").write_bytes(noise(2 * OBJECT + 100, number))
    return folder


@pytest.mark.parametrize("size_bytes", [1, PART, PART + 1, OBJECT, 3 * OBJECT - 1, 40 * OBJECT])
@on_virtual_time
async def test_a_state_comes_back_whole(size_bytes):
    place, data = await new_place(), noise(size_bytes)
    contents = await place.store(data)
    assert await place.load(contents) == data
    assert {obj.name: obj.size_bytes for obj in contents.objects} == await place.sizes()
    await verify(place._env.runtime, place, contents, "it")


@on_virtual_time
async def test_only_changed_parts_are_uploaded_and_little_is_read_back():
    place, data = await new_place(), bytearray(noise(64 * OBJECT))
    base = await place.store(data)
    for at in (0, 20 * OBJECT + 5, 50 * OBJECT):
        data[at] ^= 1
    second = await place.store(data + bytes(10 * PART), base)
    index_bytes = sum(
        obj.size_bytes for obj in snapshot_index.decode_root(second.root, where="").objects
    )
    assert place.put_bytes - index_bytes == 4 * PART
    assert place.got_bytes < len(data) / 16 + 2 * index_bytes
    assert await place.load(second) == data + bytes(10 * PART)


@pytest.mark.parametrize("seed", seeds(3))
@on_virtual_time
async def test_many_saves_keep_the_stored_size_and_the_requests_bounded(seed):
    place, rng, data, base = (
        await new_place(),
        random.Random(seed),
        bytearray(noise(8 * OBJECT)),
        None,
    )
    for _ in range(40):
        before_bytes = len(data)
        for _ in range(rng.choice((1, 1, 20))):
            data[rng.randrange(len(data))] ^= 1 + rng.randrange(255)
        data += rng.randbytes(rng.randrange(PART))
        base = await place.store(data, base)
        assert await place.load(base) == data
        assert sum(obj.size_bytes for obj in base.objects) <= 2 * before_bytes + place.put_bytes
        assert len(base.objects) <= 4 * len(data) / OBJECT + rules.MOST_SMALL_OBJECTS + 4


@pytest.mark.parametrize("how", ["missing", "short", "wrong"])
@on_virtual_time
async def test_damage_to_any_object_is_found_before_load_runs(how):
    place = await new_place()
    for number in range(4):
        contents = await place.store(noise(3 * OBJECT))
        assert len(contents.objects) == 4
        await place.damage(contents.objects[number].name, how)
        with pytest.raises(wp.Corrupt, match=r"^snapshot 7 "):
            await place.load(contents, use=lambda _: pytest.fail("it was loaded"))
        with pytest.raises(wp.Corrupt):
            await verify(place._env.runtime, place, contents, "it")


@on_virtual_time
async def test_damage_is_found_in_an_object_that_is_read_in_part():
    place, data = await new_place(), noise(32 * OBJECT)
    base = await place.store(data)
    second = await place.store(bytes(PART) + data[PART:], base)
    await place.damage(base.objects[0].name, "wrong")
    with pytest.raises(wp.Corrupt, match="fails its checksum"):
        await place.load(second)


@pytest.mark.parametrize(("how", "most_saves"), [("missing", 1), ("short", 1), ("wrong", 16)])
@on_virtual_time
async def test_damage_is_not_inherited_for_ever(how, most_saves):
    place, data = await new_place(), noise(32 * OBJECT)
    base = await place.store(data)
    await place.damage(base.objects[31].name, how)
    for _ in range(most_saves):
        base = await place.store(data, base)
    assert await place.load(base) == data


@on_virtual_time
async def test_a_node_never_builds_on_a_snapshot_that_it_found_damaged():
    place, data = await new_place(), noise(32 * OBJECT)
    base, node = await place.store(data), await place.node(None)
    await place.damage(base.objects[31].name, "wrong")
    with pytest.raises(wp.Corrupt):
        await place.load(base, node)
    assert await place.load(await place.store(data, base, node)) == data


@on_virtual_time
async def test_a_slow_request_delays_no_other_and_a_failed_save_leaves_nothing():
    place, asked = await new_place(), []

    async def before(name):
        asked.append(name)
        await asyncio.sleep(100 if name == "1-0" else 1)
        if name == "1-50":
            assert "1-0" not in await place.sizes()
            raise wp.Unavailable("no answer")

    place.before = before
    with pytest.raises(wp.Unavailable):
        await place.store(noise(100 * OBJECT))
    await asyncio.sleep(200)
    assert len(asked) < 100 and await place.sizes() == {}


@on_virtual_time
async def test_a_snapshot_of_plain_parts_is_checked_as_a_whole():
    place, parts = await new_place(), [noise(2 * OBJECT), b"end"]
    for at, part in enumerate(parts):
        await place.log.objects.put(f"parts/{at}", part)
    objects = tuple(SnapshotObject(name=str(at), size_bytes=len(x)) for at, x in enumerate(parts))
    data = b"".join(parts)
    old = Contents(
        form="parts", root=digest_of(data).encode(), size_bytes=len(data), objects=objects
    )
    assert await place.load(old) == data == await place.load(await place.store(data, old))
    await place.damage("1", "wrong")
    with pytest.raises(wp.Corrupt, match="fails its checksum"):
        await place.load(old)


# --- checkpoints ---


@pytest.mark.parametrize("has_folder", [False, True])
async def test_a_checkpoint_keeps_subfolders_empty_files_and_odd_names(
    real_place, engine, tmp_path, has_folder
):
    (engine / "a/b/empty").mkdir(parents=True)
    for name in ("a/b/..x", "a/ new\nline", "index", "é\\:*", os.fsdecode(b"\xff")):
        (engine / name).write_bytes(os.fsencode(name))
    (engine / "a/nothing").touch()
    (engine / "index").chmod(0o700)
    nodes = [await real_place.node(tmp_path / x if has_folder else None) for x in "ab"]
    contents = await real_place.save(nodes[0], linking(engine), form="files")
    assert await real_place.load(contents, nodes[1]) == tree_of(engine)
    mode = await real_place.load(contents, nodes[1], lambda path: (path / "index").stat().st_mode)
    assert mode & 0o777 == 0o700
    assert list((tmp_path / "tmp").iterdir()) == []
    for node in nodes:
        await node.close()


@pytest.mark.parametrize(
    ("checkpoint", "words"),
    [
        (lambda path: (path / "x").symlink_to(__file__), "symbolic link"),
        (lambda path: (path / "x").symlink_to(Path(__file__).parent), "symbolic link"),
        (lambda path: os.mkfifo(path / "x"), "special file"),
        (lambda path: (path / "x").touch(), "wrote nothing"),
        (Path.rmdir, "replaced its folder"),
    ],
)
async def test_a_checkpoint_that_cannot_be_stored_is_refused(real_place, checkpoint, words):
    with pytest.raises(wp.InvalidRequest, match=words):
        await real_place.save(await real_place.node(None), checkpoint, form="files")


@pytest.mark.parametrize("change", ["overwrite", "append", "truncate"])
@pytest.mark.parametrize("is_known", [False, True])
async def test_a_linked_file_that_changes_fails_the_save(
    real_place, engine, tmp_path, change, is_known
):
    node, base = await real_place.node(tmp_path / "node"), None

    def write(data=b"changed"):
        with (engine / "2.sst").open(
            {"overwrite": "r+b", "append": "ab"}.get(change, "wb")
        ) as file:
            file.write(data)

    def checkpoint(path):
        if not is_known:
            write(b"earlier")  # within the same tick of the file system's clock as the next write
        linking(engine)(path)

    if is_known:
        base = await real_place.save(node, checkpoint, form="files")
    before = await real_place.sizes()
    with pytest.raises(wp.InvalidRequest, match=r"'2.sst' changed after checkpoint="):
        await real_place.save(node, checkpoint, base, "files", after=write)
    assert await real_place.sizes() == before
    await node.close()


async def test_only_files_that_were_not_linked_before_are_read(
    real_place, engine, tmp_path, monkeypatch
):
    read, real_read = set(), local_files.Tree.read
    monkeypatch.setattr(
        local_files.Tree, "read",
        lambda tree, file, *at: read.add(tree.files[file].path) or real_read(tree, file, *at),
    )  # fmt: skip
    node = await real_place.node(tmp_path / "node")
    base = await real_place.save(node, linking(engine), form="files")
    # A successor with the same name, size and time, which would get the same inode if that were free.
    old = (engine / "1.sst").stat()
    (engine / "1.sst").unlink()
    (engine / "1.sst").write_bytes(noise(old.st_size, 9))
    os.utime(engine / "1.sst", ns=(old.st_atime_ns, old.st_mtime_ns))
    (engine / "2.sst").write_bytes(noise(old.st_size, 8))
    (engine / "3.sst").rename(engine / "4.sst")
    read.clear()
    second = await real_place.save(node, linking(engine), base, "files")
    assert read == {b"1.sst", b"2.sst"}
    assert await real_place.load(second) == tree_of(engine)
    # Without a base, the known files are needed all the same.
    alone = await real_place.save(node, linking(engine), None, "files")
    assert await real_place.load(alone) == tree_of(engine)
    await node.close()


@pytest.mark.parametrize(
    ("folders", "path"),
    [
        ((), b"../x"), ((), b"/x"), ((b"..",), b"../x"), ((b"",), b"/x"), ((b"a",), b"a/../../x"),
        ((), b"a/x"), ((b"a",), b"a"), ((), b""), ((), b"."), ((), b"x\0"), ((b"a",), b"a//x"),
    ],
)  # fmt: skip
@on_virtual_time
async def test_an_index_whose_paths_leave_the_folder_is_refused(folders, path, tmp_path):
    place = await new_place()
    good = await place.store(b"x")
    index = snapshot_index.decode_index(
        snapshot_index.decode_root(good.root, where="").inline, where=""
    )
    files = (IndexedFile(path=path, size_bytes=1),)
    data = snapshot_index.encode_index(replace(index, folders=folders, files=files))
    root = snapshot_index.encode_root(Root(sha256=snapshot_index.hash_of(data), inline=data))
    with pytest.raises(wp.Corrupt, match="leaves its folder"):
        await place.load(replace(good, form="files", root=root))
    assert tree_of(tmp_path) == {b"tmp": None}


# --- the node's folder ---


@pytest.mark.parametrize("kept_by", ["save", "load"])
async def test_a_returning_node_downloads_only_what_differs(real_place, tmp_path, kept_by):
    data, node = noise(8 * OBJECT), await real_place.node(tmp_path / "node")
    first = await real_place.store(data, transfer=node if kept_by == "save" else None)
    if kept_by == "load":
        await real_place.load(first, node)
    await node.close()
    data = data[: 3 * OBJECT] + noise(PART, 1) + data[3 * OBJECT + PART :]
    second, node = await real_place.store(data), await real_place.node(tmp_path / "node")
    assert await real_place.load(second, node) == data
    assert real_place.got_bytes == second.objects[-1].size_bytes + PART
    assert len(list((tmp_path / "node").glob("snapshot-*"))) == 1
    await node.close()


async def test_an_engine_that_changes_its_restored_files_does_not_poison_the_folder(
    real_place, engine, tmp_path
):
    contents = await real_place.save(await real_place.node(None), linking(engine), form="files")
    node, live = await real_place.node(tmp_path / "node"), tmp_path / "live"
    await real_place.load(contents, node, lambda path: path.rename(live))
    with (live / "0.sst").open("r+b") as file:
        file.write(b"changed")
    os.truncate(live / "1.sst", 2 * OBJECT)
    (live / "2.sst").unlink()
    changed = tree_of(live)
    assert await real_place.load(contents, node) == tree_of(engine)
    assert real_place.got_bytes == contents.objects[-1].size_bytes + PART + 100
    assert tree_of(live) == changed
    await node.close()


async def test_a_folder_has_one_user_and_keeps_the_files_of_others(real_place, tmp_path):
    folder = tmp_path / "node"
    for name in (f"snapshot-{'0' * 32}/files", "snapshot-mine"):
        (folder / name).mkdir(parents=True)
    node = await real_place.node(folder)
    assert sorted(x.name for x in folder.iterdir()) == ["snapshot-mine", "woodpecker.lock"]
    with pytest.raises(wp.InvalidRequest, match="in use by another replica"):
        await real_place.node(folder)
    await node.close()
    await (await real_place.node(folder)).close()
    for wrong in ("", b"x", 3, folder / "woodpecker.lock", "a\0"):
        with pytest.raises(wp.InvalidRequest, match="folder="):
            await real_place.node(wrong)


@pytest.mark.integration
async def test_another_process_holds_its_folders_until_it_is_killed(real_place, engine, tmp_path):
    code = (
        "import pathlib, sys; from woodpecker.log.replicas.folder import *; "
        "Folder(pathlib.Path(sys.argv[1])); temporary_folder().new_workspace('0' * 32); "
        "print(flush=True); input()"
    )
    argv, env = (
        [sys.executable, "-c", code, tmp_path / "node"],
        clean_env(TMPDIR=str(tmp_path / "tmp")),
    )
    with running(argv, stdin=subprocess.PIPE, env=env) as child:
        await asyncio.to_thread(child.stdout.readline)
        with pytest.raises(wp.InvalidRequest, match="in use"):
            await real_place.node(tmp_path / "node")
        await real_place.save(await real_place.node(None), linking(engine), form="files")
        assert len(list((tmp_path / "tmp").iterdir())) == 1
        child.kill()
        child.wait()
    await (await real_place.node(tmp_path / "node")).close()
    await real_place.save(await real_place.node(None), linking(engine), form="files")
    assert list((tmp_path / "tmp").iterdir()) == []


# --- a load in a thread ---


async def load_in_thread(place, contents, load, folder=None):
    functions = StateFunctions(len, None, load, load_in_thread=True)
    await (node := Transfer(SystemRuntime(), folder)).open()
    try:
        async with node.fetch(place, contents, "it", streams=True) as place.fetched:
            await place.fetched.use(lambda file: functions.use_file(load, file))
    finally:
        await node.close()


def hold_back(place, name):
    """Delay the reads of an object until a thread calls the result."""
    released, loop = asyncio.Event(), asyncio.get_running_loop()

    async def before(asked):
        if asked == name:
            await released.wait()

    place.before = before
    return lambda: loop.call_soon_threadsafe(released.set)


def by_seeking(file):
    file.seek(-PART, os.SEEK_END)
    end = file.read(PART)
    file.seek(OBJECT)
    return file.read()[:-PART] + end


def by_mapping(file):
    with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return mapped[OBJECT:]


@pytest.mark.parametrize("has_folder", [False, True])
@pytest.mark.parametrize("rest", [_read, by_seeking, by_mapping])
async def test_load_begins_while_parts_still_arrive(real_place, tmp_path, rest, has_folder):
    data, found = noise(40 * OBJECT), []
    contents = await real_place.store(data)
    release = hold_back(real_place, contents.objects[39].name)

    def load(file):
        start = file.read(OBJECT)
        release()
        found.append(start + rest(file))

    await load_in_thread(real_place, contents, load, tmp_path / "node" if has_folder else None)
    assert found == [data]


async def test_a_load_that_swallows_the_error_of_its_read_still_fails(real_place):
    data, found = noise(40 * OBJECT), bytearray()
    contents = await real_place.store(data)
    await real_place.damage(contents.objects[39].name, "wrong")
    release = hold_back(real_place, contents.objects[39].name)

    def load(file):
        found.extend(file.read(OBJECT))
        release()
        try:
            while more := file.read(PART):
                found.extend(more)
        except wp.Closed:
            return

    with pytest.raises(wp.Corrupt, match="fails its checksum"):
        await load_in_thread(real_place, contents, load)
    assert real_place.fetched.has_failed
    assert len(found) <= 39 * OBJECT and data.startswith(found)


@pytest.mark.parametrize("ending", ["raises", "cancelled"])
async def test_a_load_ends_although_its_download_hangs(real_place, ending):
    contents, begun, ended = await real_place.store(noise(40 * OBJECT)), threading.Event(), []
    hold_back(real_place, contents.objects[39].name)

    def load(file):
        try:
            begun.set()
            if ending == "raises":
                raise ValueError("unknown format")
            file.read()
        finally:
            ended.append(True)

    loading = asyncio.create_task(load_in_thread(real_place, contents, load))
    await asyncio.to_thread(begun.wait)
    if ending == "cancelled":
        loading.cancel()
    with pytest.raises(ValueError if ending == "raises" else asyncio.CancelledError):
        await loading
    assert ended == [True] and not real_place.fetched.has_failed


@pytest.mark.parametrize("room", ["temporary", "links", "copies"])
@on_virtual_time
async def test_files_and_folders_are_synced_before_restore_gets_them(room, tmp_path, monkeypatch):
    def checkpoint(path):
        (path / "db/empty").mkdir(parents=True)
        (path / "db/table").write_bytes(noise(3 * OBJECT))
        (path / "db/lock").touch()

    def refuse_link(*_):
        raise PermissionError

    def state_of(found):
        return found.st_ino, found.st_size

    def restore(path):
        return [x for x in (path, *path.rglob("*")) if state_of(x.stat()) not in synced]

    synced = set()
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda fd: synced.add(state_of(os.fstat(fd))))
    if room == "copies":
        monkeypatch.setattr(Path, "hardlink_to", refuse_link)
    place = await new_place()
    contents = await place.save(Transfer(place._env.runtime), checkpoint, form="files")
    node = await place.node(None if room == "temporary" else tmp_path / "node")
    try:
        assert await place.load(contents, node, use=restore) == []
    finally:
        await node.close()
