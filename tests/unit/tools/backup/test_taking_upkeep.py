"""Verifications and prunings tell damage from outages, and delete only what nobody needs."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.tools.backup.place_kit import site
from tests.unit.tools.backup.test_taking_places import beginning, versions
from tests.unit.tools.backup.test_verdicts import last_backup_ms, verdicts

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import upkeep
from woodpecker.tools.backup.core import place_format as form
from woodpecker.tools.backup.core.catalog import LASTS_MS, Chunk
from woodpecker.tools.backup.last_good import withdraw_unusable
from woodpecker.tools.backup.upkeep import Pruned, Verified, mark_damage

pytestmark = pytest.mark.usefixtures("no_threads")


async def growing(here, count, **options):
    """Make backups a minute apart. The first chunk of each is a new segment."""
    made = []
    for _ in range(count):
        await asyncio.sleep(60)
        await here.append("log", 1)
        made.append(await here.back_up(**options))
    return made


def segment_of(made):
    return form.chunk_key(made.index._replace(number=0))


def sizes(here):
    return {key: len(here.bucket.objects[key].data) for key in here.chunks()}


def names(backups):
    return tuple(one.name for one in backups)


@on_virtual_time
async def test_a_verification_reads_each_object_and_blames_only_the_backups_that_need_it():
    async with site() as here:
        with pytest.raises(wp.NotFound):
            await backup.verify(here.place())
        made, expected, done = await growing(here, 3), [], []
        meter = SimpleNamespace(expect=expected.append, advance=done.append)
        assert await backup.verify(here.place(), meter=meter) == Verified(
            backups=names(made),
            objects=len(here.chunks()),
            bytes=sum(sizes(here).values()),
            damage=(),
            incomplete=(),
            recovered=(),
        )
        assert expected == [sum(done)] == [sum(sizes(here).values())]
        here.damage(form.chunk_key(made[0].index))
        here.damage(segment_of(made[1]))
        here.damage(segment_of(made[2]))
        for name, blamed in (
            (None, [names(made[:1]), names(made[1:]), names(made[2:])]),
            (made[1].name, [names(made[1:2])]),
        ):
            found = await backup.verify(here.place(), name)
            assert [one.backups for one in found.damage] == blamed


@on_virtual_time
async def test_a_mark_stays_for_as_long_as_its_object_is_damaged():
    async with site() as here:
        made = await growing(here, 3)
        here.damage(segment_of(made[1]))
        for name in (None, None, made[0].name):
            await mark_damage(here.place(), await backup.verify(here.place(), name))
            await backup.prune(here.place())
            assert await verdicts(here) == ["good", "damaged", "damaged"]


@pytest.mark.parametrize("work", [backup.verify, lambda place: backup.prune(place, keep=1)])
@on_virtual_time
async def test_an_outage_is_not_taken_for_damage_even_if_it_ends(work):
    async def get(key, **part):
        if key == segment_of(made[1]):
            faults.is_away = True
            asyncio.get_running_loop().call_later(1, faults.calm)
        return await plain(key, **part)

    async def newest_after_the_outage():
        await asyncio.sleep(2)
        return await newest()

    async with site() as here:
        made = await growing(here, 2)
        place, before = here.place(faults := Faults(here.runtime)), dict(here.bucket.objects)
        plain, place.objects.get = place.objects.get, get
        newest, place.newest = place.newest, newest_after_the_outage
        with pytest.raises(wp.Unavailable):
            await work(place)
        assert here.bucket.objects == before


@on_virtual_time
async def test_an_index_that_could_not_be_read_at_first_is_reported_because_it_hid_its_chunks():
    async with site() as here:
        (made,) = await growing(here, 1)
        faults = Faults(here.runtime)
        faults.script("get", Fault.UNAVAILABLE, key=form.chunk_key(made.index))
        found = await backup.verify(here.place(faults))
        assert [one.backups for one in found.damage] == [(made.name,)]


@on_virtual_time
async def test_what_a_pruning_deletes_during_a_verification_is_no_damage():
    async with site() as here:
        first, second = await growing(here, 2, is_full=True)
        faults = Faults(here.runtime)
        faults.script("get", Fault.HELD, key=segment_of(first))
        verifying = asyncio.create_task(backup.verify(here.place(faults)))
        await asyncio.sleep(1)
        await backup.prune(here.place(), keep=1)
        faults.gate.set()
        found = await verifying
        assert (found.backups, found.damage) == ((second.name,), ())


@pytest.mark.parametrize(
    ("wrong", "error"), [({"keep": 0}, wp.InvalidRequest), ({"names": ["x-9"]}, wp.NotFound)]
)
@on_virtual_time
async def test_a_pruning_with_a_wrong_argument_removes_nothing(wrong, error):
    async with site() as here:
        first, _ = await growing(here, 2)
        before = dict(here.bucket.objects)
        with pytest.raises(error):
            await backup.prune(
                here.place(), keep=wrong.get("keep", 1), names=[first.name, *wrong.get("names", ())]
            )
        assert here.bucket.objects == before


@on_virtual_time
async def test_a_backup_that_is_removed_by_name_replaces_no_other(monkeypatch):
    monkeypatch.setattr("woodpecker.log.storage.memory.PAGE_OBJECTS", 2)
    async with site() as here:
        first, second, third = await growing(here, 3)
        before = sizes(here)
        pruned = await backup.prune(here.place(), keep=1, names=[third.name])
        deleted = [size for key, size in before.items() if key not in here.chunks()]
        assert pruned == Pruned(
            removed=(third.name, first.name), objects=len(deleted), bytes=sum(deleted)
        )
        found = await backup.verify(here.place())
        assert (found.backups, found.objects, found.damage) == ((second.name,), 4, ())
        assert len(here.chunks()) == 4


@on_virtual_time
async def test_a_pruning_goes_back_until_it_has_read_a_whole_backup():
    async with site() as here:
        made = await growing(here, 4, is_full=True)
        for one in made[2:]:
            here.damage(segment_of(one))
        pruned = await backup.prune(here.place(), keep=1)
        assert pruned.removed == (made[0].name, made[2].name)
        assert [one.backups for one in pruned.damage] == [(made[3].name,)]
        assert await verdicts(here) == ["good", "damaged"]


@on_virtual_time
async def test_a_pruning_that_gets_no_answer_for_an_index_deletes_and_marks_nothing():
    async with site() as here:
        (made,) = await growing(here, 1)
        faults, before = Faults(here.runtime), here.chunks()
        faults.script("get", Fault.UNAVAILABLE, key=form.chunk_key(made.index))
        with pytest.raises(wp.Unavailable):
            await backup.prune(here.place(faults))
        assert (here.chunks(), await verdicts(here)) == (before, ["good"])


@on_virtual_time
async def test_a_pruning_deletes_leftovers_and_spares_what_others_may_be_using(monkeypatch):
    monkeypatch.setattr(upkeep, "KEPT_VERSIONS", 3)
    async with site() as here:
        (made,) = await growing(here, 1)
        now_ms = here.runtime.now_us() // 1000
        (running,) = (await here.place().change(beginning("t", now_ms))).running
        unfinished, garbage = Chunk(running.name, 0, 0, ""), made.index._replace(number=99)
        staying = {
            "probe/new": now_ms,
            "probe/recent": now_ms - LASTS_MS + 1,
            "data/notes": 0,
            form.chunk_key(unfinished): 0,
            form.mark_key(unfinished): 0,
            form.mark_key(made.index): 0,
        }
        going = {"probe/old": now_ms - LASTS_MS, form.chunk_key(garbage): 0}
        for key, modified_ms in (staying | going | {form.mark_key(garbage): 0}).items():
            here.bucket.put(key, b"", modified_ms)
        expected = here.bucket.objects.keys() - {*going, form.mark_key(garbage)}
        expected -= {*versions(here)[:-3]}
        await backup.prune(here.place())
        assert here.bucket.objects.keys() == expected


@on_virtual_time
async def test_the_last_good_backup_of_a_store_is_one_of_its_own():
    async with site() as here:
        first, second, third = await growing(here, 3)
        env = here.store.environment
        url, env.url = env.url, "s3://bucket/copy"
        await here.back_up()
        env.url = url
        assert not await withdraw_unusable(here.store, here.place(), {"of-another-9"})
        here.bucket.put(form.mark_key(second.index), b"", 0)
        assert await withdraw_unusable(here.store, here.place(), {third.name})
        assert await last_backup_ms(here) == first.started_ms
