"""``open_writer(standby=True)``, on virtual time. A site that cannot reach the store counts as dead."""

import asyncio

import pytest
from tests.kit.faulty import Fault
from tests.unit.log.writing_kit import NAME, BucketWorld

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.log.formats import keys
from woodpecker.log.upkeep.deletion import delete_log
from woodpecker.testing.virtual import on_virtual_time


def standby(world, site):
    return asyncio.ensure_future(world.writer(site, standby=True))


async def only_winner(waiting, after_s):
    await asyncio.sleep(after_s)
    (winner,) = [task for task in waiting if task.done()]
    waiting.remove(winner)
    return winner.result()


@pytest.mark.parametrize("was_standby", [False, True])
@pytest.mark.parametrize("has_written", [False, True])
@on_virtual_time
async def test_a_standby_waits_until_the_writer_closes(was_standby, has_written):
    world = await BucketWorld().create()
    first = await asyncio.wait_for(world.writer(0, standby=was_standby), 0.1)
    if has_written:
        await first.append(b"first")
    await asyncio.sleep(100)
    waiting = standby(world, 1)
    await asyncio.sleep(400)
    assert not waiting.done()
    seq = await first.append(b"still mine")
    await first.close()
    async with await asyncio.wait_for(waiting, 1.1) as second:
        assert await second.append(b"second") == seq + 1
    await (await asyncio.wait_for(standby(world, 2), 0.1)).close()
    assert world.running() == []


@pytest.mark.deep
@pytest.mark.parametrize("death_s", [0, 0.5, 4.01, 6.6, 105, 200])
@on_virtual_time
async def test_one_standby_after_another_replaces_a_dead_writer_within_ten_seconds(death_s):
    world = await BucketWorld().create()
    for site in range(4):
        world.site(site).on_objects.max_delay_ms = 80
    writer, site = await world.writer(0), 0
    sites = {standby(world, number): number for number in (1, 2, 3)}
    waiting, old = list(sites), []
    while waiting:
        await writer.append(b"%d" % site)
        await asyncio.sleep(death_s)
        assert not any(task.done() for task in waiting)
        world.site(site).on_objects.is_away = True
        old.append(writer)
        writer = await only_winner(waiting, 10)
        (site,) = [n for task, n in sites.items() if task.done() and task.result() is writer]
    world.calm()
    for fenced in old:
        with pytest.raises(wp.Fenced):
            await fenced.append(b"late")
        await fenced.close()
    waiting = standby(world, 4)
    await asyncio.sleep(30)
    assert not waiting.done(), "the close of a fenced writer counted for its successor"
    await cancel_and_wait(waiting)
    await writer.close()
    assert len(await world.entries()) == 3
    assert world.running() == []


@on_virtual_time
async def test_of_standbys_that_start_together_one_wins():
    world = await BucketWorld().create()
    for site in range(5):
        world.site(site).on_objects.max_delay_ms = 50
    waiting = [standby(world, site) for site in range(5)]
    for epoch in range(1, 6):
        async with await only_winner(waiting, 20) as writer:
            assert writer.epoch == (await world.manifest()).epoch == epoch


@on_virtual_time
async def test_an_outage_of_the_store_replaces_no_writer():
    world = await BucketWorld().create()
    async with await world.writer(0) as writer:
        waiting = standby(world, 1)
        for outage_s in (3, 8.3, 20, 200):
            await asyncio.sleep(20.7)
            world.site(0).on_objects.is_away = world.site(1).on_objects.is_away = True
            await asyncio.sleep(outage_s)
            world.calm()
        await asyncio.sleep(20)
        assert await writer.append(b"mine") == 0
    await (await waiting).close()


@on_virtual_time
async def test_a_slow_takeover_is_not_interrupted():
    world = await BucketWorld().create()
    async with await world.writer(0) as dead:
        await dead.append(b"first")
        world.site(0).on_objects.is_away = True
        world.site(1).on_objects.script("create", Fault.HELD, key=f"{world.log_id}/0")
        slow = asyncio.ensure_future(world.writer(1))
        waiting = standby(world, 2)
        await asyncio.sleep(40)
        assert not slow.done()
        world.calm()
        async with await slow as writer:
            assert await writer.append(b"second") == 1
    await (await waiting).close()


@on_virtual_time
async def test_a_writer_that_has_failed_is_replaced_although_it_stays_open():
    world = await BucketWorld(append_timeout_ms=1000).create()
    async with await world.writer(0) as failed:
        await failed.append(b"first")
        waiting = standby(world, 1)
        await asyncio.sleep(20)
        world.site(0).on_objects.script("create", Fault.DROPPED, key=f"{world.log_id}/0", times=999)
        with pytest.raises(wp.OutcomeUnknown):
            await failed.append(b"lost")
        await (await asyncio.wait_for(waiting, 4)).close()


@on_virtual_time
async def test_a_damaged_record_of_heartbeats_is_replaced():
    world = await BucketWorld().create()
    async with await world.writer(0):
        waiting = standby(world, 1)
        await asyncio.sleep(20)
        world.bucket.put(keys.heartbeats(world.log_id), b"damaged", 0)
        await asyncio.sleep(60)
        assert not waiting.done()
    await (await waiting).close()


@on_virtual_time
async def test_what_writers_and_standbys_cost():
    world = await BucketWorld().create()
    async with world.client() as client:
        others = [await (await client.create_log(f"log-{n}")).open_writer() for n in range(30)]
        writer = await world.writer(0)
        assert await world.dollars_a_month(0) == [pytest.approx(0.26, abs=0.01)]
        waiting = standby(world, 1)
        of_writer, of_standby = await world.dollars_a_month(0, 1)
        assert (of_writer, of_standby) == pytest.approx((5.6, 2.2), abs=0.1)
        assert not waiting.done()
        await cancel_and_wait(waiting)
        await asyncio.sleep(70)
        assert await world.dollars_a_month(0) == [pytest.approx(0.26, abs=0.01)]
        for one in (writer, *others):
            await one.close()
        assert await world.dollars_a_month(0) == [0]


@pytest.mark.parametrize(
    ("event", "error"),
    [
        (lambda world: world.log(2).end(), wp.LogEnded),
        (lambda world: delete_log(world.site(2).env, NAME), wp.NotFound),
        (lambda world: world.writer(2, claim=(1, "other")), wp.Conflict),
    ],
)
@on_virtual_time
async def test_a_standby_gives_up_if_it_can_never_win(event, error):
    world = await BucketWorld().create()
    async with await world.writer(0):
        waiting = standby(world, 1)
        await asyncio.sleep(20)
        await event(world)
        with pytest.raises(error):
            await asyncio.wait_for(waiting, 1.1)


async def test_refusals_and_a_closed_client():
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        with pytest.raises(wp.InvalidRequest, match="only one of them"):
            await log.open_writer(standby=True, claim=(1, "me"))
        await log.open_writer(standby=True, producer="import")
        waiting = asyncio.ensure_future(log.open_writer(standby=True))
        await asyncio.sleep(0.01)
    with pytest.raises(wp.Closed):
        await waiting


async def test_deleting_a_log_removes_its_record_of_heartbeats():
    async with wp.connect("memory://") as client:
        await (await (await client.create_log("orders")).open_writer(standby=True)).close()
        store = client.environment.catalog.store
        assert len(await store.list(keys.HEARTBEATS)) == 1
        await client.delete_log("orders")
        assert await store.list(keys.HEARTBEATS) == []
