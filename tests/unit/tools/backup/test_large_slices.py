"""Large slices are read, checked and copied in parts. All sizes are scaled down."""

import asyncio
import re
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

import pytest
from msgspec import structs
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import batch, service_on
from tests.unit.kafka.test_fetch import fetch
from tests.unit.tools.backup.kit import restored
from tests.unit.tools.backup.place_kit import entries_of, ignore, site
from tests.unit.tools.backup.test_live_backup import during
from tests.unit.tools.backup.test_parts import bring_back, everything, serving

import woodpecker as wp
from woodpecker.app.client import connect_through
from woodpecker.errors import Unavailable
from woodpecker.log.export import export, export_output
from woodpecker.log.integrity import large_objects
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.streaming import standalone
from woodpecker.streaming.core.archive.records import Replacement
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.streaming.node.archive.verify import ArchiveVerifier, Verified
from woodpecker.streaming.node.read import indexes, slices
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import channel_logs, extracting
from woodpecker.tools.backup.core import place_format as backup_place
from woodpecker.tools.backup.sources import DirectorySource

pytestmark = pytest.mark.usefixtures("no_threads")

COUNT, MESSAGE_BYTES, LARGE_BYTES = 30, 10_000, 100_000


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    settings = replace(
        standalone.BUCKET_SETTINGS,
        archive_block_bytes=MESSAGE_BYTES,
        archive_unjoined_slices=0,
    )
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    monkeypatch.setattr(channel_logs, "SETTINGS", replace(settings, archive_built_bytes=70_000))
    monkeypatch.setattr(large_objects, "LARGE_BYTES", LARGE_BYTES)
    monkeypatch.setattr(large_objects, "PART_BYTES", 17_000)
    monkeypatch.setattr(extracting, "LARGE_SLICE_BYTES", LARGE_BYTES)
    monkeypatch.setattr(slices, "CHUNK_BYTES", 2 * MESSAGE_BYTES)
    monkeypatch.setattr(indexes, "ROWS", 4)


async def archive_of(service, name):
    info = (await service.native.open_channel(name)).partition(0)._info
    leader = service.node.leader_of(info.pchannel)
    return leader, info.vcid, leader.sequencer.fold.archives.of(info.vcid).slices


@asynccontextmanager
async def one_slice():
    """Serve the topic "t", whose only slice has a block for each message."""
    async with serving() as (here, service):
        client, payloads = service.connect(), here.payloads(COUNT, MESSAGE_BYTES)
        # A log with a single channel has no archive.
        assert not (await client.create("t", partitions=2)).error_code
        for payload in payloads:
            assert not (await client.produce("t", batch(payload))).error_code
        await asyncio.sleep(130)
        (only,) = (await archive_of(service, "t"))[2]
        assert only.messages == COUNT
        yield here, service


@pytest.mark.parametrize("kind", ["place", "directory"])
@on_virtual_time
async def test_a_large_slice_is_backed_up_and_restored(kind, tmp_path):
    async with one_slice() as (here, service):
        before = await everything(service.native, "t")
        leader, vcid, (only,) = await archive_of(service, "t")
        # Without these notes of a compaction, the next one could drop a tombstone too early [C63].
        noted = structs.replace(only, tombstones_us=5, has_unreadable=True)
        policies = {vcid: leader.sequencer.fold.policies.of(vcid)}
        assert leader.archive.replace([Replacement(vcid, (only.location,), (noted,))], [], policies)
        await asyncio.sleep(1)
        if kind == "place":
            await here.back_up()
            assert (await here.back_up()).sent_bytes < LARGE_BYTES
            source, whole = None, here.restored()
        else:
            await backup.back_up(here.store, tmp_path, ignore)
            source, whole = DirectorySource(tmp_path), restored(here.store, tmp_path)
        async with whole as store, service_on(store) as copy:
            assert await everything(copy.native, "t") == before
        await bring_back(here, service, "t=copy", source=source)
        assert await everything(service.native, "copy") == before
        _, _, copies = await archive_of(service, "copy")
        assert max(one.size_bytes for one in copies) > LARGE_BYTES
        assert {(one.tombstones_us, one.has_unreadable) for one in copies} == {(5, True)}


@on_virtual_time
async def test_damaged_blocks_cost_only_their_own_messages():
    async def verify():
        records = StreamRecords(here.store.environment.catalog.store, here.runtime)
        await ArchiveVerifier(leader.lineage, records, here.runtime).verify(vcid, Verified())

    async with one_slice() as (here, service):
        before = await everything(service.native, "t")
        leader, vcid, (only,) = await archive_of(service, "t")
        objects = leader.lineage.log.objects
        name = name_of(leader.sequencer.fold.archive_objects[only.token])
        data = bytearray(await objects.get(name))
        for offset in (10, 11, 20):
            data[data.index(before[offset][-1])] ^= 1
        await objects.delete(name)
        await objects.put(name, bytes(data))
        leader.slices.evict(1 << 30)

        client, channel = service.connect(), (await service.native.open_channel("t")).partition(0)
        failed = [at for at in range(COUNT) if (await fetch(client, [at]))[0].error_code]
        assert failed == [10, 11, 20]
        reader = channel.consume(before[12][2])
        assert [(await anext(reader)).offset for _ in range(8)] == [*range(12, 20)]
        with pytest.raises(wp.Corrupt, match="offsets 20 to 20 "):
            await anext(reader)
        for check in (verify, here.back_up, lambda: bring_back(here, service, "t=copy")):
            with pytest.raises(wp.Corrupt) as raised:
                await check()
            assert re.findall(r"\d+ to \d+", str(raised.value)) == ["10 to 11", "20 to 20"]

        assert not (await channel.trim(before[21][2])).is_exact
        await verify()
        await here.back_up()
        await bring_back(here, service, "t=copy")
        assert await everything(service.native, "copy") == before[21:]


@on_virtual_time
async def test_readers_share_an_index_and_advance_while_the_slices_change(monkeypatch):
    async def read_and_change(store, of, start, length):
        lengths.append(length)
        archives = leader.sequencer.fold.archives
        archives[vcid] = structs.replace(archives[vcid], slices=(structs.replace(only),))
        return await read(store, of, start, length)

    async with one_slice() as (_, service):
        leader, vcid, (only,) = await archive_of(service, "t")
        read, lengths = ArchiveStore.read_parts, []
        monkeypatch.setattr(ArchiveStore, "read_parts", read_and_change)
        for offset in (25, 7, 16, *range(COUNT)):
            block = await leader.slices.block(vcid, Wanted(offset=offset))
            assert block.entries[0].offset == block.offset_before == offset
        assert lengths.count(only.index_bytes) == 1
        assert sum(lengths) < 1.5 * only.size_bytes
        assert service.node._context.budget._index_bytes == only.index_bytes
        leader.slices.evict(1 << 30)
        assert leader.slices.size_bytes == service.node._context.budget._index_bytes == 0

        monkeypatch.setattr(slices, "INDEX_SHARE", 1 << 40)
        assert [one[1] for one in await everything(service.native, "t")] == [*range(COUNT)]
        assert service.node._context.budget._index_bytes == 0


@pytest.mark.parametrize("kind", ["place", "directory"])
@on_virtual_time
async def test_an_object_that_is_deleted_during_its_copy_is_left_out(kind, tmp_path, monkeypatch):
    async def get_and_delete(store, key, **part):
        if key.endswith("/b") and part["start"] > 2 * LARGE_BYTES:
            await store.delete([key])
        data, info = await get(store, key, **part)
        assert len(data) < LARGE_BYTES
        return data, info

    async with site() as here:
        log, get = await here.append("log", 1), MemoryObjectStore.get
        for name, size in {
            "a": 2 * LARGE_BYTES,
            "b": 9 * LARGE_BYTES,
            "c": 2 * LARGE_BYTES,
        }.items():
            await log.objects.put(name, here.payloads(1, size)[0])
        monkeypatch.setattr(MemoryObjectStore, "get", get_and_delete)
        await (here.back_up() if kind == "place" else backup.back_up(here.store, tmp_path, ignore))
        async with here.restored() if kind == "place" else restored(here.store, tmp_path) as copy:
            monkeypatch.setattr(MemoryObjectStore, "get", get)
            assert [one.name for one in await log.objects.list()] == ["a", "c"]
            assert await entries_of(copy) == await entries_of(here.store)


@on_virtual_time
async def test_damage_in_the_copy_of_a_large_object_is_found(tmp_path):
    async with site() as here:
        log = await here.append("log", 1)
        await log.objects.put("a", here.payloads(1, 2 * LARGE_BYTES)[0])
        await here.back_up()
        assert not (await backup.verify(here.place())).damage
        here.damage(max(here.chunks(), key=lambda key: len(here.bucket.objects[key].data)))
        assert len((await backup.verify(here.place())).damage) == 1
        with pytest.raises(wp.Corrupt, match="fails its checksum"):
            async with here.restored():
                pass
        await log.export(path := tmp_path / "log.wal")
        data = bytearray(path.read_bytes())
        data[LARGE_BYTES] ^= 1
        for broken, text in ((data, "fails its checksum"), (data[:LARGE_BYTES], "ends too early")):
            path.write_bytes(broken)
            with pytest.raises(wp.Corrupt, match=text):
                await here.store.import_log("copy", path)


@on_virtual_time
async def test_a_long_log_gets_larger_chunks(monkeypatch):
    monkeypatch.setattr(backup_place, "CHUNK_BYTES", 10_000)
    monkeypatch.setattr(backup_place, "LONG_LOG_BYTES", 25_000)
    monkeypatch.setattr(backup_place, "LONG_CHUNK_BYTES", 40_000)
    async with site() as here:
        await here.append("log", 40, 3000)
        await here.remembered()
        sizes = [len(here.bucket.objects[key].data) for key in here.chunks()]
        assert sizes[:4] == [10_000, 10_000, 40_000, 40_000]
        await here.check_all()


@pytest.mark.deep
@pytest.mark.parametrize("read_only", first_in_ci(1, [False, True]))
@on_virtual_time
async def test_a_backup_is_whole_although_its_objects_are_joined_away(read_only, monkeypatch):
    async def join():
        for _ in range(3):
            if first in (await archive_of(service, "t"))[2]:
                for payload in here.payloads(COUNT // 2, MESSAGE_BYTES):
                    await service.connect().produce("t", batch(payload))
                await asyncio.sleep(400)

    settings = replace(standalone.settings_for(None), archive_slice_bytes=700_000)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with one_slice() as (here, service):
        before = await everything(service.native, "t")
        leader, _, (first,) = await archive_of(service, "t")
        await leader.lineage.log.objects.put("lasting", lasting := bytes(2 * LARGE_BYTES))
        during(monkeypatch, export._Export, "_write_segments", after=join)
        objects = MemoryObjectStore(here.source.inner._bucket, here.runtime)
        async with connect_through(
            objects, "s3://bucket/wal", runtime=here.runtime, background=False, observer=SILENT
        ) as store:
            object.__setattr__(store.environment, "read_only", read_only)
            with pytest.raises(Unavailable, match="overtook") if read_only else nullcontext():
                await backup.back_up_to(store, here.place(), ignore)
        assert (await archive_of(service, "t"))[2][0].messages > COUNT
        # Without a hold, the log is copied again up to a later end, but no object is sent twice.
        assert sum(one.data == lasting for one in here.bucket.objects.values()) == 1
        expected = await everything(service.native, "t") if read_only else before
        (name,) = await here.names()
        async with here.restored(name, accepts_loss=read_only) as store, service_on(store) as copy:
            assert await everything(copy.native, "t") == expected


@on_virtual_time
async def test_a_backup_keeps_messages_that_are_purged_during_it(monkeypatch):
    async def purge():
        if not (await archive_of(service, "t"))[2][0].first_offset:
            await (await service.native.open_channel("t")).partition(0).trim(before[21][2])
            await asyncio.sleep(300)

    settings = replace(standalone.settings_for(None), archive_dead_age_ms=60_000)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with one_slice() as (here, service):
        before = await everything(service.native, "t")
        during(monkeypatch, export._Export, "_write_segments", after=purge)
        await here.back_up()
        assert (await archive_of(service, "t"))[2][0].first_offset == 21
        await bring_back(here, service, "t=old")
        assert await everything(service.native, "old") == before
        await here.back_up()
        await bring_back(here, service, "t=new")
        assert await everything(service.native, "new") == before[21:]


@pytest.mark.deep
@on_virtual_time
async def test_tables_and_exports_read_a_joined_slice_in_parts(monkeypatch, tmp_path):
    async def noting_get(store, key, **part):
        data, info = await get(store, key, **part)
        if key.endswith(name):
            fetched.append(len(data))
        return data, info

    async def table_of(start, end=None):
        leader.slices.evict(1 << 30)
        fetched.clear()
        table = await channel.to_arrow(start, end=end).read_all()
        assert max(fetched) < (max(slices.WIDTHS) + 1) * slices.CHUNK_BYTES
        return [(row["offset"], row["payload"]) for row in table.to_pylist()]

    sizes = {"archive_slice_bytes": 1_000_000, "archive_built_bytes": 50_000}
    settings = replace(standalone.settings_for(None), **sizes)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with serving() as (here, service):
        client, rows = service.connect(), [*enumerate(here.payloads(100, MESSAGE_BYTES))]
        await client.create("t", partitions=2)
        for _, payload in rows:
            await client.produce("t", batch(payload))
        places = [one[2] for one in await everything(service.native, "t")]
        await asyncio.sleep(190)
        leader, _, (joined, *_) = await archive_of(service, "t")
        assert joined.messages >= 50
        name = name_of(leader.sequencer.fold.archive_objects[joined.token])
        channel = (await service.native.open_channel("t")).partition(0)
        get, fetched = MemoryObjectStore.get, []
        monkeypatch.setattr(MemoryObjectStore, "get", noting_get)

        assert await table_of("earliest") == rows
        assert sum(fetched) < 1.1 * joined.size_bytes
        assert await table_of(places[20], places[22]) == rows[20:22]
        assert sum(fetched) < 10 * MESSAGE_BYTES

        fetched.clear()
        await leader.log.export(tmp_path / "log.wal")
        assert (max(fetched), sum(fetched)) == (large_objects.PART_BYTES, joined.size_bytes)
        await here.store.import_log("copy", tmp_path / "log.wal")
        copy = await here.store.open_log("copy")
        assert await copy.objects.get(name) == await leader.log.objects.get(name)


def test_a_planted_bug_that_keeps_half_of_a_deleted_object_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr(export_output.FileOutput, "_truncate", lambda _: None)
    with pytest.raises(wp.Corrupt):
        test_an_object_that_is_deleted_during_its_copy_is_left_out(
            "directory", tmp_path, monkeypatch
        )


@pytest.mark.deep
@on_virtual_time
async def test_a_partial_archive_is_backed_up_and_restored(monkeypatch):
    settings = replace(standalone.settings_for(None), archive_dead_age_ms=60_000)
    monkeypatch.setattr(standalone, "settings_for", lambda _: settings)
    async with serving() as (here, service):
        channel = await service.native.create_channel("t")
        leader, _, _ = await archive_of(service, "t")
        async with channel.producer() as producer:
            for _ in range(2):
                await producer.send_many(here.payloads(3))
                leader.writer.roll()
                await asyncio.sleep(1)
        _, *kept = await everything(service.native, "t")
        await channel.trim(kept[0][2])
        await asyncio.sleep(400)
        (only,) = (await archive_of(service, "t"))[2]
        assert (only.messages, leader.earliest >= only.end_seq) == (2, True)
        await here.back_up()
        async with here.restored() as store, service_on(store) as copy:
            assert await everything(copy.native, "t") == kept
        await bring_back(here, service, "t=copy")
        assert await everything(service.native, "copy") == kept
