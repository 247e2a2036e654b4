"""A restore needs a backup's name only if the newest one may be the wrong one."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.tools.backup.place_kit import ignore, site

import woodpecker as wp
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup

pytestmark = pytest.mark.usefixtures("no_threads")


async def assert_needs_a_name(place):
    with pytest.raises(wp.InvalidRequest, match=r"several stores.*--name"):
        await place.find(None)


@on_virtual_time
async def test_a_restored_store_continues_the_lost_one_whatever_it_deletes():
    async with site() as here:
        await here.append("job-0", 1)
        kept = [(await here.back_up()).name]
        for number in (1, 2):
            async with here.restored() as here.store:
                here.store.environment.url = f"s3://bucket/{number}"
                await here.store.delete_log(f"job-{number - 1}")
                for _ in range(2):
                    await here.append(f"job-{number}", 1)
                    last = await here.back_up()
                    await backup.prune(here.place(), keep=1)
                    assert await here.place().find(None) == last
            kept.append(last.name)
        assert await here.names() == kept


@on_virtual_time
async def test_a_store_may_move_or_have_two_paths():
    async with site() as here:
        await here.append("job", 1)
        await here.back_up()
        await here.store.delete_log("job")
        for path in ("link", "wal", "link", "link", "moved"):
            here.store.environment.url = f"s3://bucket/{path}"
            await here.append("log", 1)
            last = await here.back_up()
            assert await here.place().find(None) == last


@pytest.mark.parametrize("is_recorded", [True, False], ids=["today", "older versions"])
@pytest.mark.parametrize("kind", ["successor", "older state", "second copy"])
@on_virtual_time
async def test_any_other_store_needs_a_name(kind, is_recorded):
    async def without_record(one):
        return replace(await here.place().index(one), continues=None)

    async with site() as here:
        original, place = here.store, here.place()
        if not is_recorded:
            place.index = without_record
        names = {"successor": (await here.back_up()).name}
        for state in ("older state", "second copy"):
            await here.append("log", 1)
            names[state] = (await here.back_up()).name
        await asyncio.sleep(60)
        async with here.restored(names[kind]) as here.store:
            await here.append("log", 5)
            first = await here.back_up()
            if kind == "second copy":
                assert await place.find(None) == first
                await backup.back_up_to(original, place, ignore)
            for _ in range(3):
                await assert_needs_a_name(place)
                await here.back_up()


@pytest.mark.parametrize("is_recorded", [True, False], ids=["today", "older versions"])
@pytest.mark.parametrize(
    ("change", "continues"),
    [
        ("nothing", True),
        ("appended", True),
        ("trimmed away", True),
        ("replaced the empty log", True),
        ("replaced", False),
        ("replaced and trimmed away", False),
        ("rolled back", False),
        ("rolled back and appended", False),
        ("lost", False),
    ],
)
@on_virtual_time
async def test_a_store_at_a_new_path_continues_the_old_one_only_with_all_its_entries(
    change, continues, is_recorded
):
    async def without_record(one):
        return replace(await here.place().index(one), continues=None)

    async with site() as here:
        objects, place = here.source.inner._bucket.objects, here.place()
        await here.store.create_log("empty")
        await here.append("kept", 1)
        without = dict(objects)
        await here.append("log", 1)
        earlier = dict(objects)
        await here.append("log", 2)
        await here.back_up()
        await asyncio.sleep(60)
        if change == "replaced the empty log":
            await here.store.delete_log("empty")
            await here.append("empty", 1)
        elif not continues:
            objects.clear()
            objects.update(earlier if "rolled back" in change else without)
        if "appended" in change or change in ("replaced", "replaced and trimmed away"):
            for _ in range(3):
                log = await here.append("log", 2)
        if "trimmed" in change:
            log = await here.append("log", 1)
            await log.trim(await log.tail() - 1)
            await drop_trimmed(here.store.environment, "log")
        here.store.environment.url = "s3://bucket/moved"
        last = await here.back_up(is_full=True)
        if not is_recorded:
            place.index = without_record
        if continues:
            assert await place.find(None) == last
        else:
            await assert_needs_a_name(place)
