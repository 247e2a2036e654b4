"""A failed or killed save leaves no parts, and a snapshot leaves a server its room [C1071]."""

import asyncio
from dataclasses import replace

import pytest
from tests.kit.faulty import Fault
from tests.unit.log.test_replica import Numbers, recovered, stored_seqs, with_snapshots, write
from tests.unit.log.writing_kit import NAME, BucketWorld

import woodpecker as wp
from woodpecker.log.replicas import snapshots
from woodpecker.log.replicas.snapshot_leftovers import IDLE_MS
from woodpecker.log.rules import snapshots as rules
from woodpecker.log.rules.disk_space import Copy, DiskSpace, may_copy, room_on
from woodpecker.log.upkeep.collect import collect_log
from woodpecker.log.upkeep.disks import LocalDisks
from woodpecker.log.upkeep.holds import holding
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(snapshots, "PART_BYTES", 16)


async def sizes(log, seq):
    return [one.size for one in await log.objects.list() if f"/{seq:020}-" in one.name]


async def stalled_save(world):
    """Begin to save at seq 20 from another site, which stops before its last write."""
    for site in map(world.site, (0, 1)):
        site._store.inner._runtime = site.runtime  # gives the bucket a clock
    await with_snapshots(world.log(), 1)
    await write(world.log(), 10)
    replica = await Numbers().of(world.log(1))
    world.site(1).on_objects.script("create", Fault.HELD, key="-000000")
    saving = asyncio.create_task(replica.snapshot())
    await asyncio.sleep(1)
    assert len(await sizes(world.log(), 20)) == 4
    return replica, saving


@pytest.mark.parametrize("part", ["-000000", "-000002"])
@on_virtual_time
async def test_a_failed_save_deletes_its_parts(part):
    world = await BucketWorld().create()
    await with_snapshots(log := world.log(), 1)
    async with Numbers().of(log) as replica:
        await write(log, 10, replica)
        world.site().on_objects.script("create", Fault.UNAVAILABLE, key=part)
        with pytest.raises(wp.Unavailable):
            await replica.snapshot()
    assert (await stored_seqs(log), await recovered(log)) == ([10], 20)


@on_virtual_time
async def test_a_cancelled_save_deletes_its_parts():
    replica, saving = await stalled_save(world := await BucketWorld().create())
    saving.cancel()
    await asyncio.gather(saving, replica.close(), return_exceptions=True)
    assert await stored_seqs(world.log()) == [10]


@on_virtual_time
async def test_a_save_that_another_has_made_useless_deletes_its_parts():
    replica, saving = await stalled_save(world := await BucketWorld().create())
    async with replica, Numbers().of(log := world.log()) as other:
        await other.snapshot()
        world.calm()
        assert await saving == 20
    assert (len(await sizes(log, 20)), await recovered(log)) == (5, 20)


@pytest.mark.parametrize("by", ["gc", "save"])
@on_virtual_time
async def test_an_idle_upload_is_deleted_and_can_never_be_listed(by):
    replica, saving = await stalled_save(world := await BucketWorld().create())
    log = world.log()

    async def left_after_cleaning():
        if by == "gc":
            await collect_log(log._env, NAME)
        else:
            # This save fails too, so the parts do not become garbage.
            world.site().on_objects.script("create", Fault.UNAVAILABLE, key="-000001")
            async with Numbers().of(log) as other:
                with pytest.raises(wp.Unavailable):
                    await other.snapshot()
        return await sizes(log, 20)

    assert len(await left_after_cleaning()) == 4
    await asyncio.sleep(IDLE_MS / 1000)
    async with holding(log._env, NAME, log.log_id):
        await collect_log(log._env, NAME)
        assert len(await sizes(log, 20)) == 4
    assert await left_after_cleaning() == [0]
    stored = {one.name: one.size for one in await log.objects.list()}
    assert rules.newest_complete(stored, 16)["state"].seq == 10
    world.calm()
    async with replica:
        with pytest.raises(wp.Conflict, match="stood still"):
            await saving
        assert (await stored_seqs(log), await replica.snapshot()) == ([10], 20)
    assert await recovered(log) == 20


@on_virtual_time
async def test_a_listed_snapshot_that_has_lost_its_first_part_keeps_the_others():
    await with_snapshots(log := (await BucketWorld().create()).log(), 2)
    await log.objects.delete(*(x.name for x in await log.objects.list() if x.name.endswith("000")))
    before = await log.objects.list()
    await asyncio.sleep(2 * IDLE_MS / 1000)
    await collect_log(log._env, NAME)
    assert await log.objects.list() == before != []


@on_virtual_time
async def test_a_save_without_room_takes_that_of_a_killed_one_or_writes_nothing(monkeypatch):
    replica, saving = await stalled_save(world := await BucketWorld().create())
    log = world.log()

    async def measure(*_):
        used_bytes = sum(one.size for one in await log.objects.list())
        return DiskSpace(total_bytes=330, free_bytes=330 - used_bytes, headroom_bytes=100)

    monkeypatch.setattr(LocalDisks, "measure", measure)
    async with Numbers().of(log, trim=False) as other:
        assert await other.snapshot() == 20
        await write(log, 10, other)
        with pytest.raises(wp.NotWritten, match="too little room"):
            await other.snapshot()
    assert (await stored_seqs(log), await recovered(log)) == ([10, 20], 30)
    world.calm()
    await asyncio.gather(saving, replica.close(), return_exceptions=True)


def test_a_large_snapshot_leaves_producers_room_and_a_small_one_can_free_a_full_disk():
    disk = DiskSpace(total_bytes=1 << 30, free_bytes=800 << 20, headroom_bytes=128 << 20)
    largest = max(size for size in range(800) if may_copy(disk, size << 20, Copy.SNAPSHOT))
    assert not room_on(replace(disk, free_bytes=(800 - largest) << 20)).is_tight
    assert may_copy(replace(disk, free_bytes=disk.headroom_bytes), 8 << 20, Copy.SNAPSHOT)
