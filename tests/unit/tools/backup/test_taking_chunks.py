"""How a log becomes chunks, what a later backup shares, and how its parts are read back."""

import asyncio
import errno
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.tools.backup.place_kit import entries_of, ignore, site

import woodpecker as wp
from woodpecker.log.formats import export_file
from woodpecker.log.formats.header import parse_header
from woodpecker.log.integrity import large_objects
from woodpecker.log.storage.base import ObjectInfo
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import chunks, sources
from woodpecker.tools.backup.chunks import ChunkFrames, ChunkOutput, UploadFailed, Uploads
from woodpecker.tools.backup.core import place_format as backup_place
from woodpecker.tools.backup.core.catalog import Chunk

pytestmark = pytest.mark.usefixtures("no_threads")

NAME = "20300101-000000-1"
LARGE_BYTES, PART_BYTES, CHUNK_BYTES, MARK_BYTES = 5_000, 1_700, 1_000, 2_500


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    monkeypatch.setattr(large_objects, "LARGE_BYTES", LARGE_BYTES)
    monkeypatch.setattr(large_objects, "PART_BYTES", PART_BYTES)
    monkeypatch.setattr(backup_place, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(backup_place, "MARK_BYTES", MARK_BYTES)
    monkeypatch.setattr(sources, "MARK_BYTES", MARK_BYTES)


@asynccontextmanager
async def uploading():
    async with site() as here:
        place = here.place(faults := Faults(here.runtime))
        uploads = Uploads(place, NAME)
        try:
            yield here, uploads, faults
        finally:
            await uploads.close()


async def in_parts(*parts):
    for part in parts:
        if isinstance(part, Exception):
            raise part
        yield part


async def still_runs(work):
    task = asyncio.create_task(work)
    await asyncio.sleep(60)
    assert not task.done()
    return task


@pytest.mark.parametrize("number", range(3))
@on_virtual_time
async def test_the_uploads_end_only_when_each_chunk_is_stored(number):
    async with uploading() as (here, uploads, faults):
        faults.script("put", Fault.HELD, key=f"/{number:08d}")
        added = [await uploads.add(data) for data in (b"a", b"bb", b"ccc")]
        draining = await still_runs(uploads.drain())
        faults.gate.set()
        await draining
        assert [await here.place().read(one) for one in added] == [b"a", b"bb", b"ccc"]
        assert uploads.sent_bytes == 6


@pytest.mark.parametrize("number", range(3))
@on_virtual_time
async def test_an_upload_that_fails_among_others_fails_them_all(number):
    async with uploading() as (_, uploads, faults):
        faults.delay_ms = 10
        faults.script("put", Fault.UNAVAILABLE, key=f"/{number:08d}", times=100)
        for _ in range(3):
            await uploads.add(b"data")
        with pytest.raises(UploadFailed) as raised:
            await uploads.drain()
        assert isinstance(raised.value.__cause__, wp.Unavailable)


@pytest.mark.parametrize(("limit", "value"), [("CHUNKS_AT_ONCE", 3), ("CHUNKS_AHEAD_BYTES", 12)])
@on_virtual_time
async def test_a_slow_place_holds_up_the_copy_so_that_its_memory_is_bounded(
    limit, value, monkeypatch
):
    monkeypatch.setattr(chunks, limit, value)
    async with uploading() as (here, uploads, faults):
        faults.script("put", Fault.HELD, times=4)
        for _ in range(3):
            await uploads.add(b"data")
        adding = await still_runs(uploads.add(b"data"))
        faults.gate.set()
        await adding
        await uploads.drain()
        assert len(here.chunks()) == 4


@on_virtual_time
async def test_no_upload_outlives_its_backup():
    async with uploading() as (here, uploads, faults):
        faults.script("put", Fault.HELD, times=2)
        await uploads.add(b"a")
        await uploads.add(b"b")
        await uploads.close()
        faults.gate.set()
        await asyncio.sleep(1)
        assert here.chunks() == []


@on_virtual_time
async def test_a_large_upload_waits_for_the_others_and_starts_over_after_a_fault():
    async with uploading() as (here, uploads, faults):
        faults.script("put", Fault.HELD)
        faults.script("put", Fault.DROPPED)
        added = [await uploads.add(b"first")]
        adding = await still_runs(uploads.add_large(partial(in_parts, b"lar", b"ge")))
        faults.gate.set()
        added += [await adding, await uploads.add(b"last")]
        await uploads.drain()
        assert [await here.place().read(one) for one in added] == [b"first", b"large", b"last"]
        assert ([one.number for one in added], uploads.sent_bytes) == ([0, 1, 2], 14)


@pytest.mark.parametrize(("store_failures", "error"), [(100, wp.Unavailable), (1, UploadFailed)])
@on_virtual_time
async def test_a_large_upload_blames_the_side_that_failed_last(store_failures, error):
    async with uploading() as (_, uploads, faults):
        faults.script("put", Fault.UNAVAILABLE, times=100)
        endings = iter([wp.Unavailable("the store is away")] * store_failures)
        with pytest.raises(error):
            await uploads.add_large(lambda: in_parts(b"lar", next(endings, b"ge")))


INFO = ObjectInfo(key="state", size=5, etag="first", modified_ms=0)


def output_on(uploads, base=(), *, is_stored=True, is_full=False, finished=ignore):
    return ChunkOutput(uploads, base, lambda _: is_stored, finished, None, is_full=is_full)


async def recipe_with_object(here, uploads, info=INFO):
    """Store an object whose parts at 0 and 2 have passed their checks."""
    output = output_on(uploads, finished=(recipes := []).append)
    output.checked["state"] = (0, 2)
    await output.add_object("state", info, b"state")
    await output.finish()
    await uploads.drain()
    return output, await here.place().recipe(*recipes)


@pytest.mark.parametrize(
    ("changes", "checks", "options", "is_shared"),
    [
        ({}, (0, 2), {}, True),
        ({}, (2,), {}, True),
        ({}, (0, 2, 4), {}, False),
        ({"etag": "second"}, (), {}, False),
        ({"size": 6}, (), {}, False),
        ({"key": "other"}, (), {}, False),
        ({}, (), {"is_stored": False}, False),
        ({}, (), {"is_full": True}, False),
    ],
)
@on_virtual_time
async def test_an_object_is_shared_unread_only_if_it_is_unchanged_checked_and_still_stored(
    changes, checks, options, is_shared
):
    async with uploading() as (here, uploads, _):
        first, base = await recipe_with_object(here, uploads)
        output = output_on(uploads, base, finished=(recipes := []).append, **options)
        output.checks_of = lambda _: dict.fromkeys(checks)
        info = replace(INFO, **changes)
        assert output.reuse_object(info.key, info) is is_shared
        await output.finish()
        await uploads.drain()
        assert await here.place().recipe(*recipes) == (base if is_shared else [])
        assert output.digests == (first.digests if is_shared else {})


@on_virtual_time
async def test_an_object_without_an_etag_is_always_read():
    async with uploading() as (here, uploads, _):
        _, base = await recipe_with_object(here, uploads, info := replace(INFO, etag=""))
        assert not output_on(uploads, base).reuse_object("state", info)


@on_virtual_time
async def test_an_attempt_shares_the_objects_of_all_earlier_attempts():
    async with uploading() as (here, uploads, _):
        first, _ = await recipe_with_object(here, uploads)
        second, third = output_on(uploads), output_on(uploads)
        second.continue_after(first)
        third.continue_after(second)
        assert third.reuse_object("state", INFO)


@pytest.mark.parametrize("size", [LARGE_BYTES, 3 * PART_BYTES, 3 * PART_BYTES + 1])
@on_virtual_time
async def test_an_object_that_was_written_again_is_sent_only_if_its_data_differs(size):
    async with site() as here:
        log, (old, new) = await here.append("log", 1), here.payloads(2, size)
        for data, is_sent in ((old, True), (old, False), (new, True)):
            await log.objects.delete("state")
            await log.objects.put("state", data)
            made = await here.remembered()
            stored = [one.data for key, one in here.bucket.objects.items() if made.name in key]
            assert any(one.startswith(data[:CHUNK_BYTES]) for one in stored) == is_sent
            assert made.sent_bytes == sum(map(len, stored))
        assert len({one.bytes for one in (await here.place().newest()).catalog.finished}) == 1
        await here.check_all()


@on_virtual_time
async def test_a_full_backup_shares_nothing():
    async with site() as here:
        log = await here.append("log", 2)
        await log.objects.put("small", b"state")
        await log.objects.put("large", bytes(2 * LARGE_BYTES))
        await here.back_up()
        made = await here.back_up(is_full=True)
        assert {one.backup for one in (await here.place().needs_of(made)).chunks} == {made.name}


@pytest.mark.parametrize("change", ["ends too early", "continues after its end"])
@on_virtual_time
async def test_a_recipe_must_end_with_its_last_frame(change):
    async with uploading() as (here, uploads, _):
        frames = [backup_place.Frame(export_file.TAIL.decode(), b"tail")]
        recipe = await uploads.add(backup_place.encode_recipe(frames))
        await uploads.drain()
        async with aclosing(ChunkFrames(here.place(), recipe, None)) as read:
            await read.start()
            if change == "ends too early":
                await read.next()
            with pytest.raises(wp.Corrupt, match=change):
                await (read.next() if change == "ends too early" else read.expect_end())


@on_virtual_time
async def test_small_and_large_chunks_are_read_in_order_and_damage_anywhere_is_found():
    async def read_all():
        async with aclosing(here.place().read_ahead(added)) as parts:
            return b"".join([part async for part in parts])

    async with uploading() as (here, uploads, _):
        data = [here.payloads(1, size)[0] for size in (9, 6_000, 7_000, 10, 11, 3 * PART_BYTES)]
        added = [await uploads.add(one) for one in data]
        await uploads.drain()
        assert await read_all() == b"".join(data)
        for chunk, whole in zip(added, data, strict=True):
            key = backup_place.chunk_key(chunk)
            for broken in (bytes([whole[0] ^ 1]) + whole[1:], whole[:-1]):
                here.bucket.put(key, broken, 0)
                for read in (read_all, partial(here.place().check, chunk)):
                    with pytest.raises(wp.Corrupt, match=key):
                        await read()
            here.bucket.put(key, whole, 0)
        with pytest.raises(wp.Corrupt, match="missing"):
            await here.place().read_part(Chunk(NAME, 99, 1, ""), 0, 1)


async def a_backup(here, kind, directory):
    """Back up three segments and some objects. In a place, each segment is sent in two halves."""
    log = await here.store.create_log("log")
    for number, size in enumerate((0, 1, 2_500, 7_000)):
        await log.objects.put(f"object{number}", *here.payloads(1, size))
    for _ in range(3):
        async with await log.open_writer() as writer:
            for number, payload in enumerate(here.payloads(10, 700)):
                await writer.append(payload)
                if kind == "place" and number == 5:
                    await here.back_up()
    if kind == "place":
        return log, await sources.open_backup(here.place(), await here.back_up())
    await backup.back_up(here.store, directory, ignore)
    return log, await sources.open_directory(directory)


def blocks_in(data):
    """Return the first seq and the position of each block in the bytes of a segment."""
    at, found = 0, []
    while at < len(data):
        kind, size = export_file.parse_frame(data[at : at + export_file.FRAME_BYTES], where="")
        assert kind == export_file.BLOCK
        found.append((parse_header(data[at + export_file.FRAME_BYTES :]).base_seq, at))
        at += export_file.FRAME_BYTES + size
    assert at == len(data)
    return found


@pytest.mark.parametrize("kind", ["place", "directory"])
@on_virtual_time
async def test_any_part_of_a_log_can_be_read_where_its_backup_lies(kind, tmp_path):
    async with site() as here:
        log, source = await a_backup(here, kind, tmp_path)
        stored = await source.log("log", here.runtime)
        assert (stored.log_id, stored.earliest, stored.next_seq) == (log.log_id, 0, 30)
        assert 30_000 < source.size_bytes() < 45_000
        for name, data in (await entries_of(here.store))["log"][30:]:
            assert await stored.read_object(name) == data
            for start in range(0, len(data), 500):
                for length in (1, 500, 501, 2_100):
                    part = data[start : start + length]
                    assert await stored.read_object(name, start, len(part)) == part
        seqs = []
        for _, extent, marks in stored._segments:
            blocks = blocks_in(await extent.read(0, extent.size_bytes))
            seqs += [seq for seq, _ in blocks]
            # A mark is the first block that lies MARK_BYTES beyond the mark before it.
            expected = [blocks[0]]
            for block in blocks:
                expected += [block] if block[1] - expected[-1][1] >= MARK_BYTES else []
            assert [*marks] == expected[1:] != []
        assert seqs == [*range(30)]


@on_virtual_time
async def test_a_file_that_is_short_missing_or_unreadable_is_reported(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EIO, "Input/output error")

    async with site() as here:
        _, source = await a_backup(here, "directory", tmp_path)
        stored, path = await source.log("log", here.runtime), tmp_path / "logs" / "log.wal"
        with monkeypatch.context() as patch:
            patch.setattr(Path, "open", refuse)
            with pytest.raises(wp.InvalidRequest, match="cannot be read"):
                await stored.read_object("object3")
        path.write_bytes(path.read_bytes()[:-3_000])
        with pytest.raises(wp.Corrupt, match="ends too early"):
            await stored.read_object("object3")
        with pytest.raises(wp.Corrupt):
            await source.log("log", here.runtime)
        path.unlink()
        source = await sources.open_directory(tmp_path)
        with pytest.raises(wp.Corrupt, match="is missing"):
            await source.log("log", here.runtime)
        with pytest.raises(wp.Corrupt, match="is missing"):
            async with source.frames("log", None):
                pass


@on_virtual_time
async def test_a_backup_that_was_pruned_is_not_called_damaged():
    async with site() as here:
        first, second = await here.back_up(), await here.back_up()
        source = await sources.open_backup(here.place(), first)
        await source.check_kept()
        await backup.prune(here.place(), keep=1)
        for read in (source.check_kept, partial(sources.open_backup, here.place(), first)):
            with pytest.raises(wp.NotFound, match="a pruning has removed"):
                await read()
        here.damage(backup_place.chunk_key(second.index))
        with pytest.raises(wp.Corrupt, match=f"index of backup {second.name}"):
            await sources.open_backup(here.place(), second)
