"""A log writes the files of its trimmed segments again, and nobody else notices."""

import asyncio
import os
import struct
import subprocess
import sys
from zlib import crc32

import pytest
from tests.processes import clean_env

import woodpecker as wp
from woodpecker.base.host.filesystems import LOCAL_FILE_SYSTEMS
from woodpecker.log.formats.header import MAGIC
from woodpecker.log.rules import spares
from woodpecker.log.rules.ids import Kind
from woodpecker.log.segments.file import store as file_store
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log

OLD = b"old " * 25_000
TAKE_OVER = """
import asyncio, sys, woodpecker as wp
async def main():
    async with wp.connect(sys.argv[1], background=False) as client:
        log = await client.open_log("a")
        await log.verify()
        async with await log.open_writer() as writer:
            await writer.append(b"taken over")
        await client.run_background()
        await log.verify()
asyncio.run(main())
"""


@pytest.fixture
async def client(tmp_path, monkeypatch):
    monkeypatch.setattr(spares, "LEAST_BYTES", len(OLD))
    monkeypatch.setattr(spares, "FREE_BYTES", 0)
    monkeypatch.setattr(file_store, "IN_PLACE_FILE_SYSTEMS", LOCAL_FILE_SYSTEMS)
    async with wp.connect(tmp_path / "store", background=False) as client:
        yield client


async def sealed(client, segments=1, payload=OLD):
    log = await client.create_log("a", exist_ok=True)
    for _ in range(segments):
        async with await log.open_writer() as writer:
            for each in (b"first", b"second", payload, OLD):
                await writer.append(each)
    await client.run_background()
    return log


async def trimmed(client, log):
    """Without a sweep, which deletes spares."""
    await log.trim(await log.tail())
    await drop_trimmed(client.environment, "a")
    return log


async def read_all(log):
    return [entry.payload async for entry in log.read()]


def with_old_bytes(tmp_path):
    files = (path for path in (tmp_path / "store").rglob("*") if path.is_file())
    return [path for path in files if OLD[:400] in path.read_bytes()]


async def test_the_next_segment_overwrites_a_trimmed_one(client, tmp_path):
    log = await sealed(client)
    (before,) = [path.stat() for path in with_old_bytes(tmp_path)]
    async with await (await trimmed(client, log)).open_writer() as writer:
        await writer.append(b"new")
        (path,) = with_old_bytes(tmp_path)
        assert os.path.samestat(before, path.stat())
        assert "spare" not in path.name
        assert await read_all(log) == [b"new"]
        await log.verify()
    assert with_old_bytes(tmp_path) == []


async def test_a_file_whose_blocks_went_to_a_bucket_is_kept(client, tmp_path):
    buffer = str(tmp_path / "store" / "other")
    async with wp.connect("memory://used-files", buffer=buffer, background=False) as other:
        log = await other.create_log("a", mode="file")
        async with await log.open_writer() as writer:
            await writer.append(OLD)
        await seal_log(other.environment, "a")
        async with await log.open_writer() as writer:
            await writer.append(b"new")
            assert ["spare" in path.name for path in with_old_bytes(tmp_path)] == [False]
        assert await read_all(log) == [OLD, b"new"]


async def test_a_take_over_ends_before_the_old_blocks_and_a_sweep_finds_spares(client, tmp_path):
    log = await trimmed(client, await sealed(client, 2, b"x" * 70_000))
    writer = await log.open_writer()
    await writer.append(b"first")
    await writer.append(b"second")
    await writer.append(b"y" * 70_000)  # a sound old block with the next number follows
    assert len(with_old_bytes(tmp_path)) == 2
    env = clean_env()
    argv = [sys.executable, "-c", TAKE_OVER, tmp_path / "store"]
    await asyncio.to_thread(subprocess.run, argv, env=env, check=True, timeout=100)
    with pytest.raises(wp.Fenced):
        await writer.append(b"late")
    await writer.close()
    assert await read_all(log) == [b"first", b"second", b"y" * 70_000, b"taken over"]
    assert with_old_bytes(tmp_path) == []


@pytest.mark.parametrize("is_used", [False, True])
async def test_a_file_with_a_payload_that_looks_like_a_block_is_not_kept(client, tmp_path, is_used):
    """A take-over would find it behind the end, and refuse a newer format or report damage."""
    if is_used:
        await trimmed(client, await sealed(client))
    fields = bytes(16) + struct.pack("<H", 2).ljust(84, b"\0")
    header = MAGIC + bytes(16) + fields + struct.pack("<I", crc32(fields, crc32(MAGIC)))
    log = await trimmed(client, await sealed(client, payload=bytes(124) + header * 1000))
    assert with_old_bytes(tmp_path) == []
    writer = await log.open_writer()
    await writer.append(b"new")
    await (await log.open_writer()).close()
    await writer.close()
    assert await read_all(log) == [b"new"]


@pytest.mark.parametrize("holder", ["reader", "backup", "backup of the spare"])
async def test_whoever_still_has_the_file_keeps_its_bytes(client, tmp_path, holder):
    log = await sealed(client)
    if holder == "backup of the spare":
        await trimmed(client, log)
    (path,) = with_old_bytes(tmp_path)
    before, link = path.read_bytes(), tmp_path / "link"
    with path.open("rb") as file:
        if holder != "reader":
            link.hardlink_to(path)
            file.close()
        async with await (await trimmed(client, log)).open_writer() as writer:
            await writer.append(b"new")
        assert (link.read_bytes() if file.closed else file.read()) == before
    assert await read_all(log) == [b"new"]


@pytest.mark.parametrize("end", ["close", "deletion", "time"])
async def test_spares_are_few_and_do_not_stay(client, tmp_path, monkeypatch, end):
    await trimmed(client, await sealed(client, 4))
    async with await (await client.create_log("b")).open_writer() as writer:
        await writer.append(b"another log gets none")
    assert len(with_old_bytes(tmp_path)) == spares.PER_LOG
    if end == "time":
        monkeypatch.setattr(file_store, "KEEP_MS", 1)
        client.environment.adapters.segments(Kind.FILE, "")._expire_spares()
        while list(tmp_path.rglob("*-spare.seg")):
            await asyncio.sleep(0.01)
    else:
        await (client.close() if end == "close" else client.delete_log("a"))
    assert with_old_bytes(tmp_path) == []


async def test_a_file_counts_until_its_new_segment_closes(client, tmp_path, monkeypatch):
    monkeypatch.setattr(spares, "TOTAL_BYTES", 3 * len(OLD))
    log = await sealed(client, 2)
    await log.trim(4)
    await drop_trimmed(client.environment, "a")
    async with await log.open_writer() as writer:
        await writer.append(b"new")
        await trimmed(client, log)
        assert len(with_old_bytes(tmp_path)) == 1


@pytest.mark.parametrize(
    ("limit", "value"), [("FREE_BYTES", 1 << 62), ("TOTAL_BYTES", 1), ("MOST_BYTES", 1)]
)
async def test_beyond_a_limit_a_trim_frees_space_at_once(
    client, tmp_path, monkeypatch, limit, value
):
    monkeypatch.setattr(spares, limit, value)
    await trimmed(client, await sealed(client))
    assert with_old_bytes(tmp_path) == []


async def test_a_nearly_idle_log_gives_the_rest_of_its_spare_back(client, tmp_path, monkeypatch):
    log = await trimmed(client, await sealed(client))
    monkeypatch.setattr(spares, "KEEP_MS", 50)
    async with await log.open_writer() as writer:
        await writer.append(b"new")
        async with asyncio.timeout(20):
            while with_old_bytes(tmp_path):
                await asyncio.sleep(0.02)
        await writer.append(b"newer" * 2000)
        assert await read_all(log) == [b"new", b"newer" * 2000]
    await log.verify()
