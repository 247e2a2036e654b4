"""The log of a restored topic gets a free name [C245], and an archive that was read back [C52]."""

from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.kit.faulty import Fault
from tests.unit.tools.backup.place_kit import site

import woodpecker as wp
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.streaming.codec.records import RESTORED_LOGS
from woodpecker.streaming.codec.slices import PLAIN, Entry, SliceWriter, decode_block, decode_index
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage
from woodpecker.streaming.core.channels.modes import restored_names
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.checked_blocks import Kept
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup import new_log as module
from woodpecker.tools.backup.extracting import SliceReader
from woodpecker.tools.backup.new_log import ArchiveWriter, new_log

MESSAGE_BYTES, SLICE_BYTES, OBJECT_BYTES = 1_000, 2_500, 8_000
FIRST, SECOND, THIRD, *_ = restored_names("")


def entries(vcid, first, end):
    return [
        Entry(PLAIN, at, 1, 1, at, at, at, 1, 0, MESSAGE_BYTES, [payload_of(vcid, at)])
        for at in range(first, end)
    ]


def payload_of(vcid, offset):
    return (b"<%d %d>" % (vcid, offset)).ljust(MESSAGE_BYTES)


def a_reader(vcid, first, end, *, damaged=(), start=0):
    """Return a slice of a backup that has a block for each message."""
    writer = SliceWriter(vcid, MESSAGE_BYTES)
    for entry in entries(vcid, first, end):
        writer.add(entry)
    made, parts = writer.finish(1, 0)
    data = bytearray(b"".join(parts))
    for offset in damaged:
        data[data.index(payload_of(vcid, offset))] ^= 1

    async def read(at, length):
        return bytes(data[at : at + length])

    return SliceReader(made, Kept(start, 0), read, "the backup")


@asynccontextmanager
async def writing():
    async with site() as here:
        log = await here.store.create_log("new")
        yield here, log, ArchiveWriter(here.store.environment, log, 5)


async def add(writer, way, vcid, first, end, **options):
    reader = a_reader(vcid, first, end, **options)
    if way == "small":
        await writer.add_slice(vcid, reader.of, await reader.whole())
    elif way == "large":
        await writer.add_large(vcid, reader)
    else:
        for entry in entries(vcid, first, end):
            await writer.add_entry(vcid, entry, SLICE_BYTES)


async def stored_in(log, writer):
    """Return the offsets and payloads of each partition."""
    found = defaultdict(list)
    for vcid, slices in writer.slices.items():
        for one in slices:
            data = (await log.objects.get(name_of(writer.objects[one.token])))[one.at :]
            for block in decode_index(data, one):
                part = data[one.index_bytes + block.at :][: block.size_bytes]
                found[vcid] += [(e.offset, bytes(e.payloads[0])) for e in decode_block(part, block)]
    return found


def messages(vcid, first, end):
    return [(at, payload_of(vcid, at)) for at in range(first, end)]


@on_virtual_time
async def test_partitions_keep_their_order_in_objects_of_bounded_size(monkeypatch):
    settings = replace(module.SETTINGS, archive_object_bytes=OBJECT_BYTES)
    monkeypatch.setattr(module, "SETTINGS", settings)
    steps = [("small", 2)] * 5 + [("small", 3), ("large", 4), ("small", 1)] + [("entries", 1)] * 8
    async with writing() as (_, log, writer):
        end, vcids = 0, range(1, 6)
        for way, count in steps:
            for vcid in vcids:
                await add(writer, way, vcid, end, end + count)
            end += count
        for _ in range(2):
            await writer.flush()
        assert await stored_in(log, writer) == {vcid: messages(vcid, 0, end) for vcid in vcids}
        sizes = {one.name: one.size for one in await log.objects.list()}
        assert sizes == {name_of(one): one.size_bytes for one in writer.objects.values()}
        assert OBJECT_BYTES <= max(sizes.values()) < OBJECT_BYTES + SLICE_BYTES
        assert len(sizes) < 2 * sum(sizes.values()) / OBJECT_BYTES
        assert [one.messages for one in writer.slices[1] if one.messages > 3] == [4]
        assert writer.slices[1][-1].end_index


@pytest.mark.parametrize("way", ["small", "large"])
@on_virtual_time
async def test_damaged_messages_stop_the_copy_unless_they_were_trimmed(way):
    async with writing() as (_, _, writer):
        with pytest.raises(wp.Corrupt, match="offsets 10 to 10, 12 to 13 "):
            await add(writer, way, 1, 10, 16, damaged=(10, 12, 13))
        await add(writer, way, 2, 10, 16, damaged=(10, 12), start=13)
        await writer.flush()
        assert writer.slices[2][-1].end_offset == 16


@pytest.mark.parametrize("way", ["small", "large"])
@on_virtual_time
async def test_a_copy_leaves_the_headroom_of_a_disk_to_the_running_service(way):
    class FullDisk:
        name_of = str

        async def measure(self, _):
            return DiskSpace(total_bytes=1 << 30, free_bytes=5_000, headroom_bytes=1 << 20)

    async with writing() as (here, log, writer):
        here.store.environment.disks = FullDisk()
        with pytest.raises(wp.NotWritten, match="no room"):  # noqa: PT012
            await add(writer, way, 1, 0, 2)
            await writer.flush()
        assert await log.objects.list() == []


@pytest.mark.parametrize("way", ["small", "large"])
@on_virtual_time
async def test_an_object_that_the_store_has_changed_is_not_used(way, monkeypatch):
    async def changed(key, **part):
        data, info = await get(key, **part)
        return bytes(data).replace(b"<1 1>", b"<1 2>"), info

    async with writing() as (here, _, writer):
        get = here.source.get
        monkeypatch.setattr(here.source, "get", changed)
        with pytest.raises(wp.Corrupt, match="not those that were written"):  # noqa: PT012
            await add(writer, way, 1, 0, 2)
            await writer.flush()
        assert writer.objects == {}


@pytest.mark.parametrize("fault", [Fault.DROPPED, Fault.LOST, Fault.UNAVAILABLE])
@on_virtual_time
async def test_the_upload_of_a_large_slice_is_repeated(fault):
    async with writing() as (here, log, writer):
        here.source.faults.script("put", fault, key="archive/", times=2)
        await add(writer, "large", 1, 0, 3)
        assert here.source.faults.injected[fault] == 2
        assert await stored_in(log, writer) == {1: messages(1, 0, 3)}


@asynccontextmanager
async def with_first_log():
    async with site() as here:
        await here.store.create_log("stream.p0", linger_ms=7)
        env = here.store.environment
        yield here.store, env, StreamRecords(env.catalog.store, env.runtime)


def attempt(channel, vcid):
    return RestoredLog(channel=channel, vcid=vcid, log_id=f"{vcid:032x}", term=1, started_ms=0)


@pytest.mark.parametrize("is_adopted", [False, True])
@on_virtual_time
async def test_a_failed_restore_deletes_its_log_unless_the_service_has_adopted_it(is_adopted):
    async with with_first_log() as (store, env, records):
        with pytest.raises(KeyError):  # noqa: PT012
            async with new_log(env, attempt("t", 1), "", 50) as log:
                assert (await log.earliest(), await log.tail()) == (50, 50)
                if is_adopted:
                    key = RESTORED_LOGS.key(FIRST)
                    await records.change(key, lambda one: replace(one, stage=Stage.ADOPTED))
                raise KeyError
        assert (log.name in await store.list_logs()) == is_adopted
        async with new_log(env, attempt("t", 2), "", 50) as log:
            assert log.name == f"stream.{SECOND if is_adopted else FIRST}"


@on_virtual_time
async def test_a_restore_removes_only_the_logs_of_attempts_that_have_ended():
    async def take(channel, vcid):
        async with new_log(env, attempt(channel, vcid), "", 50) as log:
            return log.name.removeprefix("stream.")

    async def ids():
        names = [name for name in await store.list_logs() if name != "stream.p0"]
        return [(await store.open_log(name)).log_id for name in names]

    async with with_first_log() as (store, env, records):
        users = (await store.create_log(f"stream.{FIRST}")).log_id
        assert [await take("a", 1), await take("b", 2), await take("b", 3)] == [
            SECOND,
            THIRD,
            THIRD,
        ]
        assert await ids() == [users, f"{1:032x}", f"{3:032x}"]
        # This attempt was killed before it could delete its log.
        await records.change(
            RESTORED_LOGS.key(SECOND), lambda one: replace(one, stage=Stage.ABANDONED)
        )
        assert await take("c", 4) == SECOND
        assert await ids() == [users, f"{4:032x}", f"{3:032x}"]


@on_virtual_time
async def test_a_log_gets_the_mode_of_its_topic_and_a_name_while_there_is_one(monkeypatch):
    async with with_first_log() as (_, env, _):
        async with new_log(env, attempt("a", 1), "quorum", 50) as log:
            options = (await env.catalog.read(log.name)).options
            assert (options.mode, options.linger_ms) == ("quorum", 7)
            assert log.name == f"stream.{next(restored_names('quorum'))}"
        monkeypatch.setattr(module, "restored_names", lambda mode: [next(restored_names(mode))])
        with pytest.raises(wp.InvalidRequest, match="restored channels of one mode"):
            async with new_log(env, attempt("b", 2), "quorum", 50):
                pass
