"""A backup has a verdict, only a good one replaces a good one, and damage spares the rest."""

import asyncio

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.kafka.service_kit import a_store, service_on
from tests.unit.tools.backup.kit import read, send
from tests.unit.tools.backup.place_kit import entries_of, ignore, site
from tests.unit.tools.backup.test_parts import ARCHIVED_S, bring_back, serving

import woodpecker as wp
from woodpecker.log.formats import keys, notes
from woodpecker.log.metadata.last_backup import load_last_backup
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.last_good import withdraw_unusable
from woodpecker.tools.backup.restoring import Choices, restore_all
from woodpecker.tools.backup.sources import open_backup
from woodpecker.tools.backup.upkeep import mark_damage

pytestmark = pytest.mark.usefixtures("no_threads")


async def verdicts(here):
    place = here.place()
    finished = (await place.newest()).catalog.finished
    damaged = await place.damaged(finished)
    return [rules.verdict_of(one, damaged) for one in finished]


def flip_in_store(here, part):
    bucket = here.source.inner._bucket
    key = max(
        (key for key in bucket.objects if part in key),
        key=lambda key: len(bucket.objects[key].data),
    )
    data = bytearray(bucket.objects[key].data)
    data[len(data) // 2] ^= 1
    bucket.put(key, bytes(data), 0)


async def last_backup_ms(here):
    return (await load_last_backup(here.store.environment.catalog.store)).started_ms


@pytest.mark.deep
@on_virtual_time
async def test_a_damaged_archive_is_named_and_displaces_no_good_backup():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", partitions=4)
        await send(await service.native.create_channel("other", partitions=4), [1])
        await send(orders.partition(0), range(3_000))
        await asyncio.sleep(ARCHIVED_S)
        good = await here.back_up()
        flip_in_store(here, "archive/")
        for _ in range(3):
            with pytest.raises(wp.Corrupt, match=r"incomplete.*channel 'orders' is damaged"):
                await here.back_up()
            await backup.prune(here.place(), keep=1)
        assert await verdicts(here) == ["good", "incomplete"]
        assert await here.place().find(None) == good
        assert await last_backup_ms(here) == good.started_ms
        await bring_back(here, service, "other=spared")
        await service.native.delete_channel("orders")
        await bring_back(here, service, "orders", source=await open_backup(here.place(), good))
        assert await read(await service.native.open_channel("orders")) == [*range(3_000)]


@on_virtual_time
async def test_a_damaged_snapshot_of_a_replica_is_noticed():
    async with site() as here:
        log = await here.append("log", 3)
        functions = {"save": lambda file: file.write(b"state"), "load": ignore, "name": "state"}
        async with log.replica(ignore, **functions, keep_snapshots=1, trim=True) as replica:
            await replica.catch_up()
            await replica.snapshot()
        await here.back_up()
        flip_in_store(here, "snapshots/")
        with pytest.raises(wp.Corrupt, match="intact snapshot"):
            await here.back_up()
        with pytest.raises(wp.Corrupt, match=r"only a part of log.*--accept-loss"):
            await bring_back(here, None, logs=["log=copy"])
        await bring_back(here, None, logs=["log=copy"], accepts_loss=True)


@pytest.mark.parametrize("hold", [False, True])
@on_virtual_time
async def test_plain_logs_are_copied_as_they_were_at_the_beginning(hold, monkeypatch):
    async def copy_plain(copier, name, target):
        if name == "jobs":
            await (await jobs.cursor("worker")).commit(3)
            await jobs.trim(3, force=not hold)
            await here.store.run_background()
        return await plain(copier, name, target)

    plain = backup.copying._Copier._copy_plain
    monkeypatch.setattr(backup.copying._Copier, "_copy_plain", copy_plain)
    async with site() as here:
        await here.append("done", 1)
        jobs = await here.append("jobs", 3)
        await (await jobs.cursor("worker")).commit(1)
        await here.remembered()
        await here.check_all()
        async with here.restored() as copy:
            assert (await (await copy.open_log("jobs")).cursor("worker")).position == 1


@on_virtual_time
async def test_a_log_that_vanishes_during_the_backup_is_named():
    async with site() as here:
        await here.append("a", 1)
        await here.append("ledger", 1)

        def delete(*_):
            del here.source.inner._bucket.objects[keys.manifest("ledger")]

        with pytest.raises(wp.NotFound, match=r"incomplete.*log 'ledger' is missing"):
            await backup.back_up_to(here.store, here.place(), delete)
        assert await verdicts(here) == ["incomplete"]


@on_virtual_time
async def test_a_backup_that_lacks_a_forgotten_log_is_kept_but_not_good():
    async with site() as here:
        await here.append("log", 1)
        await here.append("other", 1)
        del here.source.inner._bucket.objects[keys.manifest("other")]
        with pytest.raises(wp.Corrupt, match=r"log 'other'.*woodpecker repair"):
            await here.back_up(is_full=True)
        assert await verdicts(here) == ["incomplete"]


@pytest.mark.parametrize("change", ["another URL", "rolled back", "a lost manifest"])
@on_virtual_time
async def test_a_copy_of_a_store_counts_as_another_store(change):
    async with site() as here:
        await here.append("log", 1)
        await here.append("other", 1)
        objects = here.source.inner._bucket.objects
        before = dict(objects)
        await here.append("log", 2)
        original = await here.back_up()
        if change == "another URL":
            here.store.environment.url = "s3://bucket/staging"
        elif change == "rolled back":
            objects.clear()
            objects.update(before)
            await here.append("log", 3)
        else:
            del objects[keys.manifest("other")]
            with pytest.raises(wp.Corrupt, match=r"log 'other' is in backup .* vanished"):
                await here.back_up()
            # Older versions left no note. With one, even a full backup knows what it lacks.
            del objects[next(key for key in objects if notes.name_prefix("other") in key)]
        await here.back_up(is_full=True)
        last = await here.back_up()
        await backup.prune(here.place(), keep=1)
        assert await here.names() == [original.name, last.name]
        with pytest.raises(wp.InvalidRequest, match=r"several stores.*--name"):
            await here.place().find(None)


@pytest.mark.deep
@on_virtual_time
async def test_a_damaged_log_keeps_no_other_from_being_saved_or_restored():
    async with serving() as (here, service):
        orders = await service.native.create_channel("orders", own_log=True)
        await send(orders, range(3_000))
        await send(await service.native.create_channel("other"), [-1])
        debug = await here.append("debug", 1, 200_000)
        await here.append("ledger", 2)
        ledger, made = (await entries_of(here.store))["ledger"], await here.back_up()
        sizes = {key: len(here.bucket.objects[key].data) for key in here.chunks()}
        for key in sorted(sizes, key=sizes.get)[-2:]:
            here.damage(key)
        source = await open_backup(here.place(), made)
        async with a_store() as copy:
            with pytest.raises(wp.Corrupt, match=r"log 'debug' is missing.*empty: orders"):
                await restore_all(copy, source, ignore)
            assert (await entries_of(copy))["ledger"] == ledger
            for refused in (
                copy.create_log("debug"),
                (await copy.open_log("ledger")).open_writer(),
                backup.back_up_to(copy, here.place(), ignore),
            ):
                with pytest.raises(wp.InvalidRequest, match="has not finished"):
                    await refused
            await restore_all(copy, source, ignore, Choices(accepts_loss=True))
            async with service_on(copy) as restored:
                channel = await restored.native.open_channel("orders")
                await send(channel, [-2])
                assert await read(channel) == [-2]
                assert await read(await restored.native.open_channel("other")) == [-1]
        flip_in_store(here, debug.log_id)
        with pytest.raises(wp.Corrupt, match="log 'debug' is missing"):
            await here.back_up(is_full=True)
        await bring_back(here, service, "orders=copy", logs=["ledger=copy"])
        assert len(await read(await service.native.open_channel("copy"))) == 3_000


@pytest.mark.parametrize("is_verified", [False, True])
@on_virtual_time
async def test_a_pruning_keeps_the_last_backup_that_can_be_restored(is_verified):
    async with site() as here:
        await here.append("log", 1)
        good = await here.remembered()
        await asyncio.sleep(60)
        await here.append("log", 1, 200_000)
        bad = await here.back_up()
        here.damage(f"data/{bad.name}/00000000")
        if is_verified:
            await mark_damage(here.place(), await backup.verify(here.place()))
        pruned = await backup.prune(here.place(), keep=1)
        assert (pruned.removed, len(pruned.damage)) == ((), 0 if is_verified else 1)
        assert await verdicts(here) == ["good", "damaged"]
        assert await withdraw_unusable(here.store, here.place(), {bad.name})
        assert await last_backup_ms(here) == good.started_ms
        await here.remembered()
        assert (await backup.prune(here.place(), keep=1)).removed == (good.name, bad.name)
        await here.check_all()
        assert not await here.place().marks()


@on_virtual_time
async def test_a_pruning_that_meets_a_lost_index_marks_it_and_names_what_it_removed():
    async with site() as here:
        await here.append("log", 1)
        first, good, bad = [await here.back_up() for _ in range(3)]
        del here.bucket.objects[f"data/{bad.name}/{bad.index.number:08d}"]
        with pytest.raises(wp.Corrupt, match=f"no space was freed.*removed: {first.name}$"):
            await backup.prune(here.place(), keep=1)
        assert await verdicts(here) == ["good", "damaged"]
        assert await here.place().find(None) == good


@on_virtual_time
async def test_a_verification_goes_on_after_an_unreadable_object_and_takes_a_mark_back():
    async with site() as here:
        await here.append("a", 1)
        await here.append("b", 1)
        made = await here.back_up()
        faults = Faults(here.runtime)
        faults.script("get", Fault.UNAVAILABLE, key=f"data/{made.name}/00000000", times=100)
        whole = dict(here.bucket.objects)
        here.damage(f"data/{made.name}/00000002")
        found = await backup.verify(here.place(faults))
        assert len(found.damage) == 2
        await mark_damage(here.place(), found)
        assert await verdicts(here) == ["damaged"]
        here.bucket.objects.update(whole)
        await mark_damage(here.place(), await backup.verify(here.place()))
        assert await verdicts(here) == ["good"]


@pytest.mark.parametrize("lost", [2, 4, 100])
@on_virtual_time
async def test_a_place_survives_the_loss_of_its_catalog(lost):
    async with site() as here:
        for _ in range(3):
            await here.append("log", 1)
            await here.remembered()
            await backup.prune(here.place(), keep=2)
        before = (await here.place().newest()).catalog.finished
        for key in sorted(key for key in here.bucket.objects if key.startswith("catalog/"))[
            -lost * 2 :
        ]:
            here.lose(key) if lost == 100 else here.damage(key)
        after = (await here.place().newest()).catalog.finished
        assert [(one.name, one.store, one.index) for one in after] == [
            (one.name, one.store, one.index) for one in before
        ]
        await here.check_all()
        last = await here.remembered()
        assert last.sent_bytes < before[-1].bytes
        await backup.prune(here.place(), keep=1)
        assert await here.names() == [last.name]
        await here.check_all()


@pytest.mark.parametrize("by_name", [False, True])
@on_virtual_time
async def test_an_unfinished_backup_is_removed_by_name_or_for_a_heartbeat_from_the_future(by_name):
    async with site() as here:
        await here.append("log", 1)
        await here.back_up()
        now_ms = here.runtime.now_us() // 1000 + (0 if by_name else 10**10)
        begin = {
            "token": "t",
            "label": "20300101-000000",
            "store_id": "",
            "source": "",
            "now_ms": now_ms,
        }
        (running,) = (await here.place().change(lambda old: rules.begin(old, **begin))).running
        await backup.prune(here.place(), names=[running.name] * by_name)
        assert (await here.place().newest()).catalog.running == ()
