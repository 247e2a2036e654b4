"""A single log comes from the backup that the user most likely means, and other candidates are named."""

import re

import pytest
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_parts import bring_back

import woodpecker as wp
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools.backup.choosing import backup_with
from woodpecker.tools.backup.parts import Parts

pytestmark = pytest.mark.usefixtures("no_threads")


async def chosen_for(here, *logs, name=None):
    parts = Parts(logs={one: one for one in logs})
    return (await backup_with(here.place(), name, parts))[0].name


@on_virtual_time
async def test_a_place_that_stores_share_needs_a_name():
    async with site() as here, site(VirtualRuntime(2)) as other:
        other.bucket, other.store.environment.url = here.bucket, "s3://bucket/other"
        await here.append("log", 1)
        await other.append("theirs", 1)
        old, own, theirs = [(await one.back_up()).name for one in (here, here, other)]
        with pytest.raises(wp.InvalidRequest, match=f"--name.* {own} of .*/wal, {theirs} of"):
            await chosen_for(here, "log")
        assert await chosen_for(here, "log", name=old) == old
        assert await chosen_for(here, "theirs", name=theirs) == theirs
        with pytest.raises(wp.NotFound, match=r"no log 'theirs': it has log$"):
            await chosen_for(here, "theirs", name=own)


@on_virtual_time
async def test_the_last_backup_with_a_deleted_log_or_a_namesake_is_named():
    async with site() as here:
        for name in ("gone", "a", "b", "same"):
            await here.append(name, 1)
        names = [(await here.back_up()).name for _ in range(2)]
        await here.store.delete_log("gone")
        for name in ("a", "b"):
            await here.store.delete_log(name)
            await here.append(name, 1)
            names.append((await here.back_up()).name)
        assert await chosen_for(here, "a", "b", "same", name=names[3]) == names[3]
        assert await chosen_for(here, "same") == names[3]
        with pytest.raises(wp.InvalidRequest, match=f"newest with --name {names[3]}$") as raised:
            await chosen_for(here, "a", "b", "same")
        assert re.findall(r"log '(\w+)'.*?--name ([\w-]+)", str(raised.value)) == [
            ("b", names[2]),
            ("a", names[1]),
        ]
        with pytest.raises(wp.NotFound, match=f"--name {names[1]}$"):
            await chosen_for(here, "same", "gone")


@on_virtual_time
async def test_a_restored_copy_never_stands_in_for_its_original():
    async with site() as here:
        await here.append("orders", 1)
        original = await here.back_up()
        async with here.restored() as here.store:
            await here.append("orders", 1)
            await here.back_up()
        with pytest.raises(wp.InvalidRequest, match=f"several stores.*--name.*{original.name}"):
            await here.place().find(None)


@pytest.mark.parametrize("change", ["writer", "trimmed", "other entries"])
@on_virtual_time
async def test_a_log_is_not_already_there_if_its_entries_may_differ(change):
    async with site() as here:
        await here.append("ledger", 3)
        await here.back_up()
        if change == "other entries":
            log = await here.append("copy", 3)
        else:
            await bring_back(here, None, logs=["ledger=copy"])
            log = await here.store.open_log("copy")
        if change == "writer":
            writer = await log.open_writer()
            await writer.append(b"new")
        elif change == "trimmed":
            await log.trim(1)
        count = {"writer": 4, "trimmed": 2}.get(change, 3)
        with pytest.raises(wp.AlreadyExists, match=f"lose its {count} entries and"):
            await bring_back(here, None, logs=["ledger=copy"])
        if change == "writer":
            await writer.close()


@on_virtual_time
async def test_the_advice_counts_the_entries_that_are_newer_than_the_backup():
    async with site() as here:
        log = await here.append("ledger", 3)
        await here.back_up()
        await here.append("ledger", 2)
        for before, text in ((1, r"its 4 entries \(2 newer"), (4, r"its 1 entry \(1 newer")):
            await log.trim(before)
            with pytest.raises(wp.AlreadyExists, match=text):
                await bring_back(here, None, logs=["ledger"])
