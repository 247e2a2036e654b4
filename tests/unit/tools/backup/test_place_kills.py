"""A backup or a pruning is killed or paused at each of its requests, while others go on [C240 to C242]."""

import asyncio
import itertools
from contextlib import suppress

import pytest
from tests.kit.faulty import Fault, Faults
from tests.tiers import first_in_ci
from tests.unit.tools.backup.place_kit import Stopping, site

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import upkeep
from woodpecker.tools.backup.core.catalog import LASTS_MS


async def a_backup(here, place):
    await here.back_up(place)


async def a_pruning(here, place):
    await backup.prune(place, keep=1)


async def nothing(here):
    pass


async def a_full_backup_and_a_pruning(here):
    await here.back_up(is_full=True)
    await backup.prune(here.place(), keep=1)


async def a_backup_and_a_pruning(here):
    await here.back_up()
    await backup.prune(here.place(), keep=1)


async def a_pruning_after_an_hour(here):
    await asyncio.sleep(LASTS_MS / 1000 + 1)
    await a_full_backup_and_a_pruning(here)


async def at_each_request(work, meanwhile, *, is_killed, earlier=2):
    async with site() as here:
        for _ in range(earlier):
            log = await here.append("log", 2)
            await log.trim(await log.tail() - 2)
            await here.remembered()
        await here.append("log", 2)
        start = dict(here.bucket.objects)
        for at in itertools.count():
            here.bucket.objects = dict(start)
            faults = Stopping(here.runtime, at)
            task = asyncio.create_task(work(here, here.place(faults)))
            reached = asyncio.create_task(faults.reached.wait())
            await asyncio.wait([task, reached], return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                reached.cancel()
                await task
                assert at > 15
                return
            if is_killed:
                # No request gets through any more, so the process cannot clean up.
                task.cancel()
                await asyncio.wait([task])
                await here.check_all()
            await meanwhile(here)
            faults.gate.set()
            with suppress(asyncio.CancelledError, wp.Unavailable):
                await task
            await here.check_all()
            await a_pruning_after_an_hour(here)
            assert len(here.chunks()) == (await backup.verify(here.place())).objects
            assert (await here.place().newest()).catalog.running == ()


@pytest.mark.deep
@pytest.mark.parametrize(("work", "earlier"), [(a_backup, 0), (a_backup, 2), (a_pruning, 2)])
@on_virtual_time
async def test_a_kill_harms_no_backup_and_its_garbage_is_removed(work, earlier):
    await at_each_request(work, nothing, is_killed=True, earlier=earlier)


@pytest.mark.deep
@pytest.mark.parametrize("work", [a_backup, a_pruning])
@pytest.mark.parametrize(
    "meanwhile",
    first_in_ci(1, [a_backup_and_a_pruning, a_full_backup_and_a_pruning, a_pruning_after_an_hour]),
)
@on_virtual_time
async def test_a_pause_never_leaves_a_finished_backup_without_an_object(
    work, meanwhile, monkeypatch
):
    # The paused process then writes versions of the catalog that were deleted already.
    monkeypatch.setattr(upkeep, "KEPT_VERSIONS", 2)
    await at_each_request(work, meanwhile, is_killed=False)


@on_virtual_time
async def test_a_backup_that_takes_hours_is_not_given_up():
    async with site() as here:
        await here.append("log", 2)
        faults = Faults(here.runtime)
        faults.script("put", Fault.HELD)
        task = asyncio.create_task(here.back_up(here.place(faults)))
        await asyncio.sleep(3 * LASTS_MS / 1000)
        await backup.prune(here.place())
        faults.gate.set()
        assert [(await task).name] == await here.names()
        await here.check_all()


@on_virtual_time
async def test_a_backup_that_was_given_up_says_so():
    async with site() as here:
        await here.append("log", 2)
        faults = Stopping(here.runtime, at=20)
        task = asyncio.create_task(here.back_up(here.place(faults)))
        await faults.reached.wait()
        assert (await here.place().newest()).catalog.running
        await a_pruning_after_an_hour(here)
        faults.gate.set()
        with pytest.raises(wp.Unavailable, match="a pruning has removed backup"):
            await task
