"""What may become a place, and how its catalog survives faults and damage [C240]."""

import asyncio
import errno
from collections import defaultdict
from dataclasses import replace

import pytest
from tests.kit.faulty import Fault, Faults
from tests.unit.tools.backup.place_kit import site

import woodpecker as wp
from woodpecker.errors import Unconfirmed
from woodpecker.log.formats import keys
from woodpecker.log.formats.keys import STORE_MARKER
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup import locating
from woodpecker.tools.backup.core import catalog as rules
from woodpecker.tools.backup.core import place_format as form
from woodpecker.tools.backup.place import Newest
from woodpecker.tools.backup.upkeep import mark_damage

pytestmark = pytest.mark.usefixtures("no_threads")

STORAGE = "stores/" + "0123456789abcdef" * 2


def versions(here):
    return sorted(key for key in here.bucket.objects if key.startswith(form.CATALOG))


def beginning(token, now_ms=0):
    label = "20300101-000000"
    return lambda old: rules.begin(
        old, token=token, label=label, store_id="", source="", now_ms=now_ms
    )


async def catalog_of(here):
    return (await here.place().newest()).catalog


@pytest.mark.parametrize(
    ("key", "outcome"),
    [
        ("lost+found/1", "empty"),
        (".DS_Store", "empty"),
        ("probe/1", "empty"),
        ("photo", "occupied"),
        ("data/photo", "occupied"),
        ("catalog/photo", "occupied"),
        (form.MARKER, "a place"),
        (form.version_key(1), "a place"),
        ("data/20300101-000000-1/00000000", "a place"),
    ],
)
@on_virtual_time
async def test_only_an_empty_prefix_becomes_a_place(key, outcome):
    async with site() as here:
        here.bucket.put(key, b"anything", 0)
        assert await here.place().exists() is (outcome == "a place")
        if outcome == "occupied":
            with pytest.raises(wp.InvalidRequest, match="not empty"):
                await here.back_up()
        else:
            await here.place().prepare()
        assert {*here.bucket.objects} == ({key, form.MARKER} if outcome == "empty" else {key})


@on_virtual_time
async def test_a_new_place_has_an_empty_catalog_that_is_not_damaged():
    async with site() as here:
        assert await here.place().newest() == Newest(
            number=0, catalog=rules.Catalog(), is_copy=True
        )


@on_virtual_time
async def test_two_backups_may_make_a_place_at_the_same_time():
    async with site() as here:
        faults = Faults(here.runtime)
        faults.script("list", Fault.HELD, key=form.DATA)
        place = here.place(faults)
        slow = asyncio.create_task(place.prepare())
        await asyncio.sleep(1)
        await here.place().prepare()
        faults.gate.set()
        await slow
        assert [*here.bucket.objects] == [form.MARKER]


@on_virtual_time
async def test_a_store_that_ignores_conditional_writes_holds_no_backups():
    async def probe(_):
        return "it overwrites objects"

    async with site() as here:
        place = here.place()
        place.objects.probe = probe
        with pytest.raises(wp.InvalidRequest, match="it overwrites objects"):
            await here.back_up(place)
        assert not here.bucket.objects


@pytest.mark.parametrize("unlisted", [1, 2, 3, 4])
@on_virtual_time
async def test_versions_that_are_not_listed_yet_are_found(unlisted):
    async def late(prefix):
        async for page in listing(prefix):
            yield [one for one in page if one.key not in hidden]

    async with site() as here:
        await here.back_up()
        place, hidden = here.place(), versions(here)[-unlisted:]
        listing, place.objects.list = place.objects.list, late
        assert await place.newest() == await here.place().newest()


@on_virtual_time
async def test_changes_at_the_same_time_all_count_and_are_stored_twice():
    async with site() as here:
        places = [here.place(Faults(here.runtime, seed=n, max_delay_ms=9)) for n in range(3)]
        await asyncio.gather(*(one.change(beginning(str(n))) for n, one in enumerate(places)))
        catalog = await catalog_of(here)
        assert sorted(one.token for one in catalog.running) == ["0", "1", "2"]
        here.lose(versions(here)[-1])
        assert await catalog_of(here) == catalog


@pytest.mark.parametrize(
    ("first", "then", "error"),
    [
        (Fault.UNAVAILABLE, "create", wp.Unavailable),
        (Fault.UNAVAILABLE, "list", wp.Unavailable),
        (Fault.DROPPED, "create", Unconfirmed),
        (Fault.LOST, "list", Unconfirmed),
        (None, "create", Unconfirmed),
        (None, "list", Unconfirmed),
    ],
)
@on_virtual_time
async def test_a_change_that_fails_says_whether_it_may_have_been_made(first, then, error):
    async def create_and_break_down(key, data):
        try:
            return await create(key, data)
        finally:
            faults.script(then, Fault.UNAVAILABLE)

    async with site() as here:
        place = here.place(faults := Faults(here.runtime))
        create, place.objects.create = place.objects.create, create_and_break_down
        if first:
            faults.script("create", first)
        with pytest.raises(wp.Unavailable) as raised:
            await place.change(beginning("t"))
        assert type(raised.value) is error


@on_virtual_time
async def test_a_change_outlasts_a_short_outage_and_deletes_nothing_for_it():
    async def create_after_the_outage(key, data):
        if here.runtime.monotonic_ms() < end_ms:
            raise wp.Unavailable("away")
        return await create(key, data)

    async with site() as here:
        await here.back_up()
        place, before, end_ms = here.place(), versions(here), here.runtime.monotonic_ms() + 1_000
        create, place.objects.create = place.objects.create, create_after_the_outage
        assert (await place.change(beginning("t"))).running
        assert versions(here)[:-2] == before


@on_virtual_time
async def test_a_pruning_frees_a_full_disk_with_the_room_of_old_versions():
    async def create_if_there_is_room(key, data):
        if len(here.bucket.objects) >= most:
            raise wp.Unavailable("the disk is full") from OSError(errno.ENOSPC, "No space left")
        return await create(key, data)

    async with site() as here:
        await here.append("log", 1)
        _, last = await here.remembered(), await here.remembered()
        place, most, newest = here.place(), len(here.bucket.objects), versions(here)[-2:]
        create, place.objects.create = place.objects.create, create_if_there_is_room
        await backup.prune(place, keep=1)
        assert (await here.names(), versions(here)[:-2]) == ([last.name], newest)
        await here.check_all()


@pytest.mark.parametrize("count", [1, 2])
@on_virtual_time
async def test_a_verification_reports_and_repairs_a_damaged_catalog(count):
    async with site() as here:
        made = await here.back_up()
        for key in versions(here)[-count:]:
            here.damage(key)
        found = await backup.verify(place := here.place())
        assert [(one.object, one.backups) for one in found.damage] == [(f"{place.url}/{key}", ())]
        await mark_damage(place, found)
        assert not await place.marks()
        here.damage(versions(here)[-1])
        newest = await here.place().newest()
        assert [one.name for one in newest.catalog.finished] == [made.name]
        # Only a catalog that had to be rebuilt names two damaged versions.
        assert str(newest.damage).count(form.CATALOG) == 1
        await mark_damage(place, await backup.verify(place))
        assert not (await backup.verify(place)).damage


@on_virtual_time
async def test_a_lost_catalog_is_rebuilt_with_all_that_the_indexes_say():
    async with site() as here:
        await here.append("a", 1)
        await here.append("b", 1)
        await asyncio.sleep(0.123)
        for _ in range(11):
            await here.back_up()
        del here.source.inner._bucket.objects[keys.manifest("b")]
        with pytest.raises(wp.Corrupt):
            await here.back_up()
        before = await catalog_of(here)
        assert before.finished[-1].lacks and before.finished[-1].history
        for key in versions(here):
            here.lose(key)
        finished = tuple(replace(one, finished_ms=one.started_ms) for one in before.finished)
        assert await catalog_of(here) == replace(before, finished=finished)


@on_virtual_time
async def test_one_process_rebuilds_the_catalog_again_after_a_second_loss():
    async with site() as here:
        place, made = here.place(), []
        for _ in range(2):
            made.append((await here.back_up(place)).name)
            for key in versions(here)[-2:]:
                here.damage(key)
            assert [one.name for one in (await place.newest()).catalog.finished] == made


@pytest.mark.parametrize(
    ("harm", "number", "is_listed"),
    [("lose", 0, True), ("lose", 1, True), ("damage", 1, True), ("lose", 2, False), ("damage", 2, False)],
)  # fmt: skip
@on_virtual_time
async def test_a_rebuilt_catalog_calls_no_unfinished_backup_good(harm, number, is_listed):
    async with site() as here:
        await here.append("log", 1)
        good, bad = await here.back_up(), await here.back_up(is_full=True)
        # The chunks are the log's blocks, its recipe and the index.
        assert bad.index.number == 2
        getattr(here, harm)(form.chunk_key(bad.index._replace(number=number)))
        for key in versions(here):
            here.lose(key)
        catalog = await catalog_of(here)
        found = [(one.name, bool(one.lacks)) for one in catalog.finished]
        assert found == [(good.name, False), (bad.name, True)][: 1 + is_listed]
        assert catalog.next_number == 3


@on_virtual_time
async def test_a_rebuilt_catalog_brings_back_no_removed_backup_and_uses_no_number_again():
    async with site() as here:
        await here.append("log", 1)
        removed, pruned, kept = [await here.back_up() for _ in range(3)]
        await here.place().change(beginning("killed"))
        await here.place().change(lambda old: rules.remove(old, [removed.name], 0))
        # One pruning was killed before it deleted anything, and another after its first object.
        await here.place().change(lambda old: rules.remove(old, [pruned.name], 0))
        here.lose(form.chunk_key(pruned.index))
        for key in versions(here)[-2:]:
            here.damage(key)
        assert await catalog_of(here) == rules.Catalog(next_number=5, finished=(kept,))


@on_virtual_time
async def test_a_backup_is_chosen_by_its_name_or_else_for_being_the_newest_good_one(caplog):
    async with site() as here:
        with pytest.raises(wp.NotFound, match="no finished backup"):
            await here.place().find(None)
        made = [await here.back_up() for _ in range(3)]
        assert [await here.place().find(one.name) for one in made] == made
        assert (await here.place().find(None), caplog.text) == (made[2], "")
        here.bucket.put(form.mark_key(made[2].index), b"", 0)
        assert await here.place().find(None) == made[1]
        assert made[2].name in caplog.text


@pytest.fixture
def buckets(monkeypatch):
    """Keep the objects of each cloud URL in memory."""

    def in_memory(settings, runtime):
        return MemoryObjectStore(found[settings.url], runtime)

    found = defaultdict(MemoryBucket)
    monkeypatch.setattr(locating, "CloudObjectStore", in_memory)
    return found


@pytest.mark.parametrize("scheme", ["s3", "file"])
@pytest.mark.parametrize(
    ("path", "key", "is_refused"),
    [
        ("", STORE_MARKER, True),
        ("/a", STORE_MARKER, True),
        ("/a/b", STORE_MARKER, True),
        ("/a", STORAGE, True),
        ("/a/other", STORE_MARKER, False),
        ("/a", STORAGE[:-1], False),
        ("/a", STORAGE + "0", False),
        ("/a", STORAGE.replace("a", "z"), False),
    ],
)
@on_virtual_time
async def test_no_place_is_made_inside_a_store_or_among_its_segments(
    scheme, path, key, is_refused, buckets, tmp_path
):
    async def make():
        async with backup.open_place(f"{root}/a/b", creates=True, runtime=VirtualRuntime()):
            pass

    root = "s3://bucket" if scheme == "s3" else tmp_path.as_uri()
    buckets[root + path].put(key, b"", 0)
    (file := tmp_path / path.lstrip("/") / "objects" / key).parent.mkdir(parents=True)
    file.touch()
    if is_refused:
        with pytest.raises(wp.InvalidRequest, match="a Woodpecker store"):
            await make()
    else:
        await make()


@on_virtual_time
async def test_a_place_needs_no_permission_to_read_around_it(monkeypatch):
    def forbidden(settings, runtime):
        if settings.url != "s3://bucket/a":
            raise wp.InvalidRequest("access is denied")
        return MemoryObjectStore(runtime=runtime)

    monkeypatch.setattr(locating, "CloudObjectStore", forbidden)
    async with backup.open_place("s3://bucket/a", creates=True, runtime=VirtualRuntime()) as place:
        await place.prepare()
        assert await place.exists()


@pytest.mark.parametrize(
    ("store", "is_refused"),
    [("place", True), ("place/a/b", True), ("link/a", True), ("place2", False), ("", False)],
)
async def test_no_store_is_restored_among_its_backups(store, is_refused, tmp_path):
    (tmp_path / "link").symlink_to(place := tmp_path / "place")
    await locating.refuse_store_inside("memory://", place.as_uri())
    if is_refused:
        with pytest.raises(wp.InvalidRequest, match="among the backups"):
            await locating.refuse_store_inside(str(tmp_path / store), place.as_uri())
    else:
        await locating.refuse_store_inside(str(tmp_path / store), place.as_uri())


async def test_a_place_that_is_opened_for_reading_takes_no_writes(tmp_path):
    async with backup.open_place(tmp_path.as_uri(), creates=True) as place:
        await place.prepare()
    async with backup.open_place(tmp_path.as_uri()) as place:
        with pytest.raises(wp.InvalidRequest):
            await place.objects.delete([form.MARKER])
    with pytest.raises(wp.Closed):
        await place.exists()
    assert (tmp_path / form.MARKER).exists()
