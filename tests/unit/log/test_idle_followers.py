"""What a follower of an idle log on a bucket costs, and how soon it sees the next entry."""

import asyncio
from contextlib import aclosing
from datetime import UTC, datetime

import pytest
from tests.unit.log.writing_kit import BucketWorld, World

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.cli.cluster import audit
from woodpecker.log.segments.base import SegmentRef
from woodpecker.streaming.auth.audit import open_audit_log
from woodpecker.streaming.core.access.events import Event, written
from woodpecker.testing.virtual import on_virtual_time

STATES = ["never written", "writer open", "empty segment", "writer closed"]


async def writer_after(world, state):
    writer = await world.writer(0)
    if state != "never written":
        await writer.append(b"first")
    if state == "empty segment":
        writer.roll()
    if state == "writer closed":
        await writer.close()
        return await world.writer(0)
    return writer


@pytest.mark.deep
@pytest.mark.parametrize("kind", [BucketWorld, World])
@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize(("pause_ms", "most_dollars"), [(None, 1.35), (10_000, 0.15)])
@on_virtual_time
async def test_an_idle_follower_is_cheap_and_sees_an_entry_within_its_pause(
    kind, state, pause_ms, most_dollars
):
    world = await kind().create()
    writer = await writer_after(world, state)
    await asyncio.sleep(1)
    options = {} if pause_ms is None else {"max_pause_ms": pause_ms}
    async with writer, world.log(1).read("latest", follow=True, **options) as entries:
        waiting = asyncio.ensure_future(anext(entries))
        (dollars,) = await BucketWorld.dollars_a_month(world, 1)
        assert dollars <= most_dollars
        for step in range(8):
            if step % 2:
                writer.roll()
                await asyncio.sleep(0.001)
            await writer.append(b"next")
            assert (
                await asyncio.wait_for(waiting, (pause_ms or 1000) / 1000 + 0.01)
            ).payload == b"next"
            waiting = asyncio.ensure_future(anext(entries))
            await asyncio.sleep(60.37)
        await cancel_and_wait(waiting)


@pytest.mark.parametrize("kind", [BucketWorld, World])
@on_virtual_time
async def test_a_follower_stays_cheap_after_a_takeover_has_died_halfway(kind):
    world = await kind().create()
    await writer_after(world, "writer open")
    log = world.log(1)
    manifest = await log._env.catalog.read(log.name)
    ref = SegmentRef(log_id=manifest.log_id, segment=manifest.segments[-1], name=log.name)
    await log._env.store_of(manifest, ref.segment).recover(ref, token="f" * 32)
    async with log.read("latest", follow=True) as entries:
        waiting = asyncio.ensure_future(anext(entries))
        (dollars,) = await BucketWorld.dollars_a_month(world, 1)
        assert dollars <= 1.5
        async with await world.writer(0) as writer:
            await writer.append(b"next")
        assert (await waiting).payload == b"next"


@on_virtual_time
async def test_a_follower_of_a_busy_log_does_not_wait_for_its_longest_pause():
    world = await BucketWorld().create()
    entries = world.log(1).read(follow=True, max_pause_ms=60_000)
    async with await world.writer(0) as writer, entries:
        await writer.append(b"first")
        await anext(entries)
        for _ in range(50):
            waiting = asyncio.ensure_future(anext(entries))
            await asyncio.sleep(0.05)
            await writer.append(b"next")
            await asyncio.wait_for(waiting, 0.1)


@on_virtual_time
async def test_following_the_audit_trail_is_cheap_and_finds_new_members():
    async def note(member, what):
        async with await open_audit_log(client, member) as writer:
            await writer.append(written(Event(who=member, what=what)))

    world = BucketWorld()
    async with world.client(0) as client, world.client(1) as other:
        await note("a", "before")
        start = datetime.fromtimestamp(0, UTC)
        async with aclosing(audit.events(other, start, follow=True)) as events:
            assert (await anext(events)).what == "before"
            waiting = asyncio.ensure_future(anext(events))
            assert await world.dollars_a_month(1) <= [3]
            await note("a", "later")
            assert (await asyncio.wait_for(waiting, 1.1)).what == "later"
            await note("b", "joined")
            assert (await asyncio.wait_for(anext(events), 16)).what == "joined"
    assert world.running() == []


@pytest.mark.parametrize("pause_ms", [0, -1, True, "1s", None, float("nan"), 10**9])
async def test_a_bad_pause_is_refused(pause_ms):
    async with wp.connect("memory://") as client:
        log = await client.create_log("orders")
        with pytest.raises(wp.InvalidRequest, match="max_pause_ms"):
            log.read(follow=True, max_pause_ms=pause_ms)
