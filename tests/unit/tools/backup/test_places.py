"""Backups in a place share what has not changed, and each restores to its own moment."""

import asyncio

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.tools.backup.place_kit import entries_of, ignore, site

import woodpecker as wp
from woodpecker.app import client
from woodpecker.log.metadata.last_backup import load_last_backup
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.streaming.standalone import Standalone
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.core import place_format as backup_place

pytestmark = pytest.mark.usefixtures("no_threads")


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(backup_place, "CHUNK_BYTES", 50_000)


async def costs(here):
    """Back up, and return the bytes read from the store, the bytes sent, and both request counts."""
    place, source = here.place(), here.source
    read_bytes, requests = source.read_bytes, len(source.faults.requests)
    await here.back_up(place)
    return (
        source.read_bytes - read_bytes,
        place.objects.sent_bytes,
        len(source.faults.requests) - requests,
        len(place.objects.faults.requests),
    )


@pytest.mark.deep
@on_virtual_time
async def test_one_percent_of_new_entries_costs_little_however_many_segments_there_are():
    async with site() as here:
        for _ in range(50):
            await here.append("log", 2, 200_000)
        await seal_log(here.store.environment, "log")
        _, full_bytes, *_ = await costs(here)
        await here.append("log", 1, 200_000)
        read_bytes, sent_bytes, of_store, of_place = await costs(here)
        assert full_bytes > 20_000_000
        assert max(read_bytes, sent_bytes) < full_bytes * 0.05
        assert of_store < 40
        assert of_place < 55
        async with here.restored() as copy:
            assert await entries_of(copy) == await entries_of(here.store)


@pytest.mark.deep
@on_virtual_time
async def test_one_percent_of_new_messages_costs_little_with_archives():
    async def send(channel, count):
        payloads = here.payloads(count, 20_000)
        async with channel.producer() as producer:
            for payload in payloads:
                await producer.send(payload)
        await asyncio.sleep(600)
        return payloads

    async with site(background=True) as here:
        async with Standalone(here.store) as service, service.connect() as user:
            channel = await user.create_channel("orders")
            await user.create_channel("neighbour", retention_age_s=60)
            sent = await send(channel, 200)
            log = await here.store.open_log("stream.p0")
            assert sum(one.size for one in await log.objects.list("archive/")) > 4_000_000
            _, full_bytes, *_ = await costs(here)
            sent += await send(channel, 2)
            read_bytes, sent_bytes, *_ = await costs(here)
        assert max(read_bytes, sent_bytes) < full_bytes * 0.05
        await backup.prune(here.place(), keep=1)
        async with here.restored() as copy, Standalone(copy) as service, service.connect() as user:
            channel = await user.open_channel("orders")
            assert [message.payload async for message in channel.consume(end="tail")] == sent


@on_virtual_time
async def test_an_open_segment_is_continued_and_its_producers_are_remembered():
    async with site() as here:
        log = await here.store.create_log("log")
        async with await log.open_writer(producer="p") as writer:
            for sequence, payload in enumerate(here.payloads(6, 30_000)):
                await writer.append_many([payload], sequence=sequence)
                assert (await here.remembered()).sent_bytes < 36_000
        assert (await here.remembered()).sent_bytes < 6_000
        await seal_log(here.store.environment, "log")
        assert (await here.remembered()).sent_bytes < 6_000
        await here.check_all()
        async with here.restored() as copy:
            log = await copy.open_log("log")
            async with await log.open_writer(producer="p") as writer:
                assert await writer.append_many([payload], sequence=5) == range(5, 6)


@on_virtual_time
async def test_trims_deletions_and_replaced_objects_leave_each_backup_as_it_was():
    async with site() as here:
        log = await here.append("log", 3)
        await here.append("other", 2)
        await log.objects.put("state", b"a" * 120_000)
        await log.objects.put("empty", b"")
        await here.remembered()
        await here.append("log", 3)
        await log.trim(4)
        await log.objects.delete("state")
        await log.objects.put("state", b"b" * 120_000)
        await here.remembered()
        await here.store.delete_log("other")
        await here.append("other", 2)
        await here.store.run_background()
        await here.remembered()
        await here.store.delete_log("log")
        await here.remembered()
        for keep in (4, 3, 2, 1):
            await backup.prune(here.place(), keep=keep)
            assert len(await here.names()) == keep
            await here.check_all()
        assert len(here.chunks()) == (await backup.verify(here.place())).objects == 3


@on_virtual_time
async def test_a_copy_of_the_store_that_took_another_course_shares_no_blocks():
    async with site() as here:
        log = await here.append("log", 1)
        objects = here.source.inner._bucket.objects
        before = dict(objects)
        await here.append("log", 2)
        await here.remembered()
        for count in (2, 3, 1):
            objects.clear()
            objects.update(before)
            async with await log.open_writer() as writer:
                for payload in here.payloads(count):
                    await writer.append(payload)
                await here.remembered()
        await here.check_all()


@on_virtual_time
async def test_each_missing_or_damaged_object_is_named_by_verify_and_restore():
    async with site() as here:
        log = await here.append("log", 3, 30_000)
        await log.objects.put("state", b"state")
        made = await here.remembered()
        whole = dict(here.bucket.objects)
        for key in here.chunks():
            for harm, word in ((here.damage, "damaged"), (here.lose, "missing")):
                harm(key)
                (damage,) = (await backup.verify(here.place())).damage
                assert (damage.object, damage.backups) == (f"memory://place/{key}", (made.name,))
                with pytest.raises(wp.Corrupt, match=f"{key} is {word}"):
                    async with here.restored():
                        pass
                here.bucket.objects.update(whole)


@on_virtual_time
async def test_a_new_backup_does_not_build_on_a_lost_object():
    async with site() as here:
        log = await here.append("log", 3, 30_000)
        await log.objects.put("state", b"state")
        await here.back_up()
        whole = dict(here.bucket.objects)
        for key in here.chunks():
            here.bucket.objects = {k: v for k, v in whole.items() if k != key}
            made = await here.back_up()
            assert not (await backup.verify(here.place(), made.name)).damage
        here.bucket.objects = whole
        here.damage(here.chunks()[0])
        made = await here.back_up(is_full=True)
        assert not (await backup.verify(here.place(), made.name)).damage


@on_virtual_time
async def test_a_pruning_deletes_nothing_while_it_cannot_read_what_a_backup_needs():
    async with site() as here:
        await here.append("log", 3)
        first, second = await here.back_up(), await here.back_up()
        here.damage(backup_place.chunk_key(second.index))
        chunks = here.chunks()
        with pytest.raises(wp.Corrupt, match=f"backup {second.name} needs"):
            await backup.prune(here.place(), names=[first.name])
        assert here.chunks() == chunks
        await backup.prune(here.place(), names=[second.name])
        assert here.chunks() == []


@pytest.mark.deep
@on_virtual_time
async def test_the_loss_of_any_other_object_loses_no_backup():
    async with site() as here:
        await here.append("log", 3)
        await here.remembered()
        await here.remembered()
        await backup.prune(here.place(), keep=1)
        whole, names = dict(here.bucket.objects), await here.names()
        for key in whole.keys() - here.chunks():
            for harm in (here.damage, here.lose):
                here.bucket.objects = dict(whole)
                harm(key)
                assert await here.place().exists()
                assert await here.names() == names
                await here.back_up()
                await backup.prune(here.place(), keep=2)
                await here.check_all()


@on_virtual_time
async def test_backups_of_a_new_store_never_displace_those_of_a_lost_one():
    async with site() as lost, site(lost.runtime) as new:
        new.bucket = lost.bucket
        await lost.append("log", 3)
        old = await lost.back_up()
        for _ in range(3):
            last = await new.back_up()
        await backup.prune(new.place(), keep=1)
        assert await new.names() == [old.name, last.name]


@on_virtual_time
async def test_reading_commands_write_nothing():
    async with site() as here:
        await here.append("log", 3)
        await here.remembered()
        writes, keys = here.bucket.writes, set(here.bucket.objects)
        await here.check_all()
        await backup.verify(here.place())
        assert (here.bucket.writes, set(here.bucket.objects)) == (writes, keys)


@pytest.mark.deep
@on_virtual_time
async def test_requests_that_are_lost_or_late_harm_nothing():
    async with site() as here:
        for seed in range(12):
            await here.append("log", 2, 30_000)
            entries = await entries_of(here.store)
            place = here.place(faults := Faults(here.runtime, seed=seed, max_delay_ms=50))
            for op, key in (("create", "catalog/"), ("put", "data/")):
                for fault in (Fault.LATE, Fault.LOST, Fault.DROPPED)[seed % 3 :]:
                    faults.script(op, fault, key=key)
            here.expected[(await here.back_up(place)).name] = entries
            await backup.prune(place, keep=2)
        await asyncio.sleep(10)
        await here.check_all()


@on_virtual_time
async def test_a_place_that_stops_answering_fails_the_backup_with_its_own_error():
    async with site() as here:
        await here.append("log", 40, 50_000)
        faults = Faults(here.runtime)
        faults.script("put", Fault.UNAVAILABLE, times=1000)
        with pytest.raises(wp.Unavailable, match="put data/"):
            await here.back_up(here.place(faults))
        assert (await here.place().newest()).catalog.running == ()
        assert await load_last_backup(here.store.environment.catalog.store) is None


@on_virtual_time
async def test_the_store_records_its_last_backup_and_a_restored_one_has_none(tmp_path):
    async with site() as here:
        metadata = here.store.environment.catalog.store
        await here.append("log", 1)
        made = await here.back_up()
        assert (await load_last_backup(metadata)).started_ms == made.started_ms
        await asyncio.sleep(100)
        await backup.back_up(here.store, tmp_path, ignore)
        assert (await load_last_backup(metadata)).age_s(here.runtime.now_us()) < 50
        await here.back_up()
        async with here.restored() as copy:
            assert await load_last_backup(copy.environment.catalog.store) is None


@on_virtual_time
async def test_both_kinds_report_their_progress(tmp_path):
    class Meter:
        total = done = 0

        def expect(self, total_bytes):
            self.total = total_bytes

        def advance(self, count_bytes):
            self.done += count_bytes

    meters = [Meter() for _ in range(5)]
    async with site() as here:
        log = await here.append("log", 10, 30_000)
        await log.objects.put("state", bytes(100_000))
        await backup.back_up(here.store, tmp_path, ignore, meter=meters[0])
        await here.back_up(meter=meters[1])
        made = await here.back_up(meter=meters[2])
        async with client.connect("memory://", runtime=here.runtime) as copy:
            await backup.restore(copy, tmp_path, ignore, meter=meters[3])
        async with client.connect("memory://", runtime=here.runtime) as copy:
            await backup.restore_from(copy, here.place(), made, ignore, meter=meters[4])
    for meter in meters:
        assert meter.done == pytest.approx(meter.total, rel=0.02)
        assert meter.done > 400_000
