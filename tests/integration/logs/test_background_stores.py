"""Background work on real files and a real bucket, with real processes killed in the middle of it."""

import asyncio
import os
import random
import shutil
import signal
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from tests.processes import running_async

import woodpecker as wp
from woodpecker.errors import Corrupt
from woodpecker.log.export.import_file import import_log
from woodpecker.log.formats import notes
from woodpecker.log.integrity.verify import verify_log
from woodpecker.log.rules.retention import has_unsealed
from woodpecker.log.rules.space import SHORT_LIVED
from woodpecker.log.segments.file.reader import FileSource
from woodpecker.log.upkeep.background import BackgroundWorker
from woodpecker.log.upkeep.collect import collect_log
from woodpecker.log.upkeep.sealing import first_to_seal, seal_log
from woodpecker.log.upkeep.written_index import WrittenIndex
from woodpecker.testing.servers.seaweed import SeaweedServer

SMALL = 64 << 10


@pytest.fixture(autouse=True)
def local_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("woodpecker.app.client.is_local", lambda _path: True)


def bucket_url(server: SeaweedServer) -> str:
    keys = f"access_key_id={server.ACCESS_KEY}&secret_access_key={server.SECRET_KEY}"
    return f"{server.url(prefix='background')}&{keys}"


def payload(seq: int) -> bytes:
    return f"{seq:08d}".encode() * (256 + seq % 700)


async def write(client: wp.Client, count: int, name: str = "orders") -> wp.Log:
    log = await client.create_log(name, exist_ok=True, mode="file", segment_max_bytes=SMALL)
    async with await log.open_writer() as writer:
        for _ in range(count):
            seq = await log.tail()
            assert await writer.append(payload(seq)) == seq
    return log


async def test_damage_is_found_before_an_object_is_there(tmp_path: Path) -> None:
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders", mode="file")
        async with await log.open_writer() as writer:
            await writer.append(payload(0))
        (path,) = tmp_path.rglob("*.seg")
        data = bytearray(path.read_bytes())
        data[700] ^= 1
        path.write_bytes(data)
        with pytest.raises(Corrupt, match=path.name):
            await seal_log(client.environment, "orders")
        assert not list(tmp_path.rglob("sealed/*"))
        assert path.stat().st_nlink == 1


async def test_sealing_in_place_reads_the_blocks_once(tmp_path: Path, monkeypatch) -> None:
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders", mode="file")
        async with await log.open_writer() as writer:
            for seq in range(40):
                await writer.append(payload(seq) * 50)
        (path,) = tmp_path.rglob("*.seg")
        inode, sizes = path.stat().st_ino, []
        preadv, pread = os.preadv, os.pread
        monkeypatch.setattr(os, "preadv", lambda *args: sizes.append(preadv(*args)) or sizes[-1])
        monkeypatch.setattr(os, "pread", lambda *args: sizes.append(args[1]) or pread(*args))
        assert await seal_log(client.environment, "orders") == 1
        (sealed,) = tmp_path.rglob("sealed/*")
        assert sealed.stat().st_ino == inode
        assert 1 <= sum(sizes) / sealed.stat().st_size < 1.1
        await verify_log(client.environment, "orders", log.log_id)


@pytest.mark.parametrize("change", ["none", "a named producer", "an index of other blocks"])
async def test_a_short_lived_log_is_sealed_from_its_writers_memory(tmp_path, monkeypatch, change):
    async with wp.connect(tmp_path, background=False) as client:
        env, scans, scan_file = client.environment, [], FileSource.scan_file
        monkeypatch.setattr(FileSource, "scan_file", lambda *a: scans.append(1) or scan_file(*a))
        log = await client.create_log("orders", mode="file", attributes={SHORT_LIVED: "yes"})
        async with await log.open_writer() as writer:
            for seq in range(20):
                await writer.append_many([payload(seq) * seq] * 3)
            if change == "a named producer":
                await writer.grant_producer("billing")
            elif change == "an index of other blocks":
                monkeypatch.setattr(WrittenIndex, "add", lambda *_: None)
                await writer.append(b"unseen")
        assert await seal_log(env, "orders") == 1
        assert len(scans) == (change != "none")
        # This compares the index and the manifest's checksum with the blocks on the disk.
        await verify_log(env, "orders", log.log_id)


async def test_a_segment_that_was_sealed_unread_equals_a_copy(tmp_path: Path) -> None:
    async with wp.connect(tmp_path / "a", background=False) as client:
        log = await client.create_log("orders", mode="file", attributes={SHORT_LIVED: "yes"})
        async with await log.open_writer() as writer:
            for seq in range(20):
                await writer.append_many([payload(seq) * seq] * 3)
        shutil.copytree(tmp_path / "a", tmp_path / "b")
        await seal_log(client.environment, "orders")
    async with wp.connect(tmp_path / "b", background=False) as client:
        await seal_log(client.environment, "orders")
    ours, copied = (next((tmp_path / place).rglob("sealed/0*")) for place in "ab")
    assert ours.read_bytes() == copied.read_bytes()


async def test_damaged_padding_does_not_reach_the_sealed_object(tmp_path: Path) -> None:
    async with wp.connect(tmp_path, background=False) as client:
        log = await client.create_log("orders", mode="file")
        async with await log.open_writer() as writer:
            await writer.append(payload(0))
        (path,) = tmp_path.rglob("*.seg")
        path.write_bytes(path.read_bytes()[:-1] + b"x")
        assert await seal_log(client.environment, "orders") == 1
        await verify_log(client.environment, "orders", log.log_id)
        assert [entry.payload async for entry in log.read()] == [payload(0)]


async def test_sealed_in_place_or_by_copy_the_object_has_the_same_bytes(tmp_path: Path) -> None:
    """A slow copier may replace an object that another process has sealed in place."""
    async with wp.connect(tmp_path / "a", background=False) as client:
        await write(client, 60)
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    found = []
    for place in ("a", "b"):
        async with wp.connect(tmp_path / place, background=False) as client:
            env = client.environment
            manifest = await env.catalog.read("orders")
            segment = first_to_seal(manifest)
            assert segment is not None
            if place == "b":
                store = env.store_of(manifest, segment)

                async def never(*args: object) -> None:
                    """As if a stopped writer held every file."""

                store.seal_in_place = never  # type: ignore[method-assign,assignment]
            assert await seal_log(env, "orders") >= 2
            objects = env.adapters.objects("")
            keys = [info.key async for page in objects.list(manifest.log_id) for info in page]
            found.append({key: bytes((await objects.get(key))[0]) for key in keys})
            sealed = (await env.catalog.read("orders")).segments[0].sealed
            assert sealed is not None
            assert sealed.size == len(found[-1][sealed.key])
            await verify_log(env, "orders", manifest.log_id)
    assert found[0] == found[1]
    assert len(found[0]) >= 2


async def test_files_left_by_the_dead_are_swept(tmp_path: Path) -> None:
    async with wp.connect(tmp_path, background=False) as client:
        log = await write(client, 40)
        env = client.environment
        folder = next((tmp_path / "buffer").glob(f"{log.log_id}*"))
        kept = {path.name for path in folder.iterdir()}
        # both of segment 0: on a slow machine the writer may not have rolled to a second one
        for name in (f"{0:012d}-{'e' * 32}.seg", f"{0:012d}-{'d' * 32}.side"):
            (folder / name).write_bytes(b"of an opener that another one overtook")
        assert await collect_log(env, "orders") == 2
        assert {path.name for path in folder.iterdir()} == kept
        await BackgroundWorker(env).run_once()
        manifest = await env.catalog.read("orders")
        opened = [s for s in manifest.segments if s.end is None]
        assert len({path.stem for path in folder.iterdir()}) == len(opened)
        assert [e.payload async for e in log.read()] == [payload(seq) for seq in range(40)]


async def test_a_log_of_files_moves_into_a_bucket_and_is_repaired_there(
    tmp_path: Path, seaweed: SeaweedServer
) -> None:
    path = tmp_path / "orders.wpx"
    async with wp.connect(tmp_path / "store") as client:
        log = await write(client, 50)
        await log.trim(7)
        told = await log.export(str(path))
    async with wp.connect(bucket_url(seaweed), background=False) as client:
        env = client.environment
        done = await import_log(env, "orders", path)
        assert (done.entries, done.next_seq) == (told.entries, 50)
        log = await client.open_log("orders")
        assert (await env.catalog.read("orders")).options.mode == "object"
        assert [e.payload async for e in log.read()] == [payload(seq) for seq in range(7, 50)]
        manifest = await env.catalog.read("orders")
        sealed = manifest.segments[0].sealed
        assert sealed is not None
        objects = env.adapters.objects("")
        data = bytearray((await objects.get(sealed.key))[0])
        data[-300] ^= 1

        async def parts():
            yield bytes(data)

        await objects.write_stream(sealed.key, parts())
        with pytest.raises(wp.Corrupt, match=sealed.key):
            await log.verify()
        report = await log.verify(repair=True)
        assert report.repaired == (sealed.key,)
        await log.verify()
        await client.delete_log("orders")
        left = [info.key async for page in objects.list(log.log_id) for info in page]
        assert left == [f"{log.log_id}/sealed/note-deleted"]


WORKER = """
import asyncio, sys
import woodpecker.app.client, woodpecker as wp
woodpecker.app.client.is_local = lambda _path: True
from woodpecker.log.upkeep.background import BackgroundWorker
async def main():
    async with wp.connect(sys.argv[1], background=False) as client:
        print("ready", flush=True)
        while True:
            report = await BackgroundWorker(client.environment).run_once()
            assert not report.errors, report.errors
asyncio.run(main())
"""


async def test_workers_killed_again_and_again_lose_nothing(tmp_path: Path) -> None:
    """Two of them at a time, beside a writer that never notices."""
    store = tmp_path / "store"
    chance = random.Random(11)
    async with wp.connect(store, background=False) as client, AsyncExitStack() as stack:
        log = await client.create_log("orders", mode="file", segment_max_bytes=SMALL)
        writer = await log.open_writer()
        seq = 0
        for _ in range(3):
            workers = await asyncio.gather(_start(stack, store), _start(stack, store))
            until = asyncio.get_running_loop().time() + 0.05 + chance.random() / 6
            while asyncio.get_running_loop().time() < until:
                assert await writer.append(payload(seq)) == seq
                seq += 1
            await log.trim(max(0, seq - 400))
            for worker in workers:
                worker.send_signal(signal.SIGKILL)
                out, err = await worker.communicate()
                assert worker.returncode == -signal.SIGKILL, (out, err.decode())
        await writer.close()
        env = client.environment
        report = await BackgroundWorker(env).run_once()
        assert not report.errors
        manifest = await env.catalog.read("orders")
        assert manifest.epoch == 1
        assert not has_unsealed(manifest)
        found = [e.payload async for e in log.read()]
        assert found == [payload(n) for n in range(manifest.trim_point, seq)]
        await log.verify()
        await BackgroundWorker(env).run_once()
        objects = env.adapters.objects("")
        left = {info.key async for page in objects.list(log.log_id) for info in page}
        kept = {s.sealed.key async for s in env.segments(manifest) if s.sealed is not None}
        # Only a fast machine appends enough for the trims to drop a segment, which leaves a note.
        assert left == kept | ({notes.anchor(manifest)} if manifest.anchor.first_segment else set())


async def _start(stack: AsyncExitStack, store: Path) -> asyncio.subprocess.Process:
    argv = sys.executable, "-c", WORKER, store
    worker = await stack.enter_async_context(running_async(argv, stderr=asyncio.subprocess.PIPE))
    assert worker.stdout is not None
    assert (await worker.stdout.readline()).strip() == b"ready"
    return worker
