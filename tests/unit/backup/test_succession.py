"""A restore needs a backup's name only if the newest one may be the wrong one."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from tests.unit.backup.place_kit import ignore, site

import woodpecker as wp
from woodpecker.app import backup
from woodpecker.testing.virtual import on_virtual_time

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
