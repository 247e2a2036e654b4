"""After an erasure, no file of the store or of a journal has the channel's bytes [C1660]."""

import asyncio
import os
import random
import sqlite3
import subprocess
import sys
import time
from contextlib import AsyncExitStack, closing

import pytest
from tests.kit.servers.logstore import LogStoreNode
from tests.processes import clean_env
from tests.unit.streaming.erasure_kit import Chats, files_below, holding

import woodpecker as wp
from woodpecker.base.host.filesystems import LOCAL_FILE_SYSTEMS
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata import sqlite_rebuild
from woodpecker.log.metadata.base import Record
from woodpecker.log.metadata.objects import ObjectMetadata
from woodpecker.log.metadata.sqlite import SqliteMetadata
from woodpecker.log.rules import spares
from woodpecker.log.segments.file import store as file_store
from woodpecker.log.storage.local import LocalObjectStore
from woodpecker.log.storage.local_files import TEMP_PREFIX
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import broadcast
from woodpecker.streaming.coordinator import erasing

GONE, KEPT = b"a removed value.", b"a value to keep."
NAMES = [f"chat{number}" for number in range(8)]
# Closing a file would drop the locks that SQLite holds on it, so another process searches.
SEARCH = """
import pathlib, sys
from tests.unit.streaming.erasure_kit import files_below, holding
print(*holding(files_below(pathlib.Path(sys.argv[1])), list(map(bytes.fromhex, sys.argv[2:]))))
"""


async def files_with(directory, traces):
    command = [sys.executable, "-c", SEARCH, str(directory), *(trace.hex() for trace in traces)]
    found = await asyncio.to_thread(subprocess.check_output, command, env=clean_env(), timeout=120)
    return found.decode().split()


def roll_before_the_scrub(monkeypatch, env):
    """Let the next segment take the file of a trimmed one, as it may in a busy log."""
    usual = LogSpace.scrub

    async def scrub(space, before):
        await drop_trimmed(env, "stream.p0")
        first = (await env.catalog.read("stream.p0")).next_segment_id
        space._committer.roll()
        async with asyncio.timeout(60):
            while (await env.catalog.read("stream.p0")).next_segment_id == first:
                await asyncio.sleep(0.05)
        await usual(space, before)

    monkeypatch.setattr(LogSpace, "scrub", scrub)


@pytest.mark.parametrize(
    "mode", ["file", *(pytest.param(mode, marks=pytest.mark.slow) for mode in ("object", "quorum"))]
)
async def test_no_file_has_an_erased_channel(mode, tmp_path, monkeypatch):
    # Every segment file is then reused.
    monkeypatch.setattr(spares, "LEAST_BYTES", 1)
    monkeypatch.setattr(spares, "FREE_BYTES", 0)
    monkeypatch.setattr(file_store, "IN_PLACE_FILE_SYSTEMS", LOCAL_FILE_SYSTEMS)
    url = (tmp_path / "store").as_uri()
    async with AsyncExitStack() as stack:
        store = await stack.enter_async_context(wp.connect(url))
        await store.create_log("first")
        if mode == "file":
            roll_before_the_scrub(monkeypatch, store.environment)
        for number in range(3 if mode == "quorum" else 0):
            node = LogStoreNode(f"n{number}", tmp_path, store=url)
            stack.push_async_callback(node.stop)
            await node.start()
        service = await stack.enter_async_context(Standalone(store, mode=mode))
        chats = Chats(await stack.enter_async_context(service.connect()))
        await chats.create(*NAMES)
        await chats.send(count=2)
        # Short segments overwrite only the beginning of a file that has these.
        await chats.send("chat0", count=20, size_bytes=50_000)
        traces = chats.traces_of("chat0")
        assert await files_with(tmp_path, traces[:1])
        assert len(await files_with(tmp_path, traces[1:])) >= (2 if mode == "quorum" else 1)
        await chats.client.delete_channel("chat0", erase=True)
        assert await files_with(tmp_path, traces) == []
        await chats.check_whole()


@pytest.mark.parametrize("kind", ["sqlite", "directory"])
async def test_scrubbed_metadata_has_no_old_value_and_keeps_its_versions(kind, tmp_path):
    runtime, secret = SystemRuntime(), os.urandom(16).hex().encode()
    objects = LocalObjectStore(tmp_path, runtime)
    store = ObjectMetadata(objects, runtime)
    if kind == "sqlite":
        store = SqliteMetadata(tmp_path / "metadata.sqlite", runtime)
    first = await store.put("stream/vc/a", secret * 500, expect=None)
    second = await store.put("stream/vc/a", b"new", expect=first)
    assert await files_with(tmp_path, [secret])
    await store.scrub(["stream/vc/"])
    assert await files_with(tmp_path, [secret]) == []
    assert (await store.get("stream/vc/a")).version == second
    assert await store.put("stream/vc/a", b"newer", expect=second) not in (first, second)
    await store.close()
    await objects.close()


async def test_a_half_written_file_holds_a_scrub_up_until_it_is_old(tmp_path):
    objects = LocalObjectStore(tmp_path, SystemRuntime())
    await objects.create("log/archive/kept", b"kept")
    temp = tmp_path / "log" / "archive" / f"{TEMP_PREFIX}1"
    temp.write_bytes(b"secret")
    os.utime(temp, (time.time() - 60,) * 2)
    with pytest.raises(wp.Unavailable, match="half-written"):
        await objects.scrub("log/")
    os.utime(temp, (time.time() - 700,) * 2)
    await objects.scrub("log/")
    assert holding(files_below(tmp_path), [b"secret", b"kept"]) == ["log/archive/kept"]
    await objects.close()


async def churned(store, count):
    """Write records, and remove all with ``GONE`` in several rounds. Return the others."""
    chance, kept = random.Random(0), {}
    rounds = {f"stream/vc/{number:06}": chance.randrange(8) for number in range(count)}

    async def put(key):
        value = (GONE if rounds[key] else KEPT) * chance.randrange(1, 60)
        kept[key] = Record(key=key, value=value, version=await store.put(key, value, expect=None))

    await asyncio.gather(*map(put, rounds))
    for number in range(1, 8):
        gone = [kept.pop(key) for key in rounds if rounds[key] == number]
        await asyncio.gather(*(store.remove(one.key, expect=one.version) for one in gone))
    return kept


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_scrub_leaves_no_copy_of_a_value_that_sqlite_has_moved(is_older, tmp_path):
    path = tmp_path / "metadata.sqlite"
    store = SqliteMetadata(path, SystemRuntime())
    kept = await churned(store, 4000)
    if is_older:
        with closing(sqlite3.connect(path, isolation_level=None)) as older:
            older.executescript("PRAGMA secure_delete = OFF; PRAGMA user_version = 0")
            older.execute("INSERT INTO record (key, value) VALUES ('a', ?)", (GONE * 99_999,))
            older.execute("DELETE FROM record WHERE key = 'a'")
    await store.scrub(["stream/vc/"])
    assert await files_with(tmp_path, [GONE]) == []
    assert await store.list("") == sorted(kept.values(), key=lambda one: one.key)
    await store.close()


async def test_other_calls_are_served_during_a_scrub_and_survive_it(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite_rebuild, "STEP_ROWS", 10)
    first, second = (SqliteMetadata(tmp_path / "db", SystemRuntime()) for _ in range(2))
    kept = await churned(first, 1600)
    # The second scrub finds the work of one that was interrupted.
    for is_interrupted in (True, False):
        scrub, rounds = asyncio.create_task(first.scrub([])), 0
        while not (scrub.done() or (is_interrupted and rounds == 5)):
            store, rounds = (first, second)[rounds % 2], rounds + 1
            old = kept.pop(next(iter(kept)))
            key, value = f"new/{old.version}", b"%d" % rounds
            changed = await store.put(old.key, b"changed", expect=old.version)
            kept[key] = Record(
                key=key, value=value, version=await store.put(key, value, expect=None)
            )
            await store.remove(old.key, expect=changed)
        if is_interrupted:
            assert scrub.cancel()
            await asyncio.wait([scrub])
    await scrub
    assert rounds > 5
    assert await files_with(tmp_path, [GONE]) == []
    assert await second.list("") == sorted(kept.values(), key=lambda one: one.key)
    # A version is never given twice, even if its record is gone.
    highest = await first.put("last", b"", expect=None)
    await first.remove("last", expect=highest)
    await second.scrub([])
    assert int(await first.put("last", b"", expect=None)) > int(highest)
    await first.close()
    await second.close()


async def test_old_versions_of_a_broadcast_are_among_those_that_an_erasure_scrubs(tmp_path):
    objects = LocalObjectStore(tmp_path, SystemRuntime())
    store, key = ObjectMetadata(objects, SystemRuntime()), broadcast(1).path
    await store.put(key, b"done", expect=await store.put(key, GONE, expect=None))
    assert holding(files_below(tmp_path), [GONE])
    await store.scrub(erasing.WITH_CONTENTS)
    assert holding(files_below(tmp_path), [GONE]) == []
    await store.close()
    await objects.close()
