"""A real leader rewrites slices only when something needs it."""

import asyncio
from dataclasses import replace

import pytest
from tests.kit.sim.stores import run_on_stores
from tests.tiers import first_in_ci
from tests.unit.streaming.node.kit import produce
from tests.unit.streaming.node.test_archive_joining import (
    SMALL,
    check,
    cut_at,
    fill,
    forbid_joins,
    is_joined,
    slices_of,
    upgrade,
)
from tests.unit.streaming.node.test_archive_rounds import OTHER, copied, shared_log

from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import Standalone, standalone
from woodpecker.streaming.core.archive.merging import apart_by_size
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize(("bound", "joins"), [(17, 0), (16, 1), (5, 2)])
@on_virtual_time
async def test_only_the_oldest_slices_beyond_the_bound_are_joined(bound, joins):
    async with shared_log(**SMALL | {"archive_unjoined_slices": bound}) as (
        cluster,
        member,
        producing,
    ):
        await fill(member, producing)
        await check(cluster, member)
        are_joined = [one.size_bytes >= 3000 for one in slices_of(member)]
        assert are_joined == [True] * joins + [False] * (16 - 6 * joins)
        assert member.leader.archive.figures.unsettled_slices == 16 - 6 * joins


@on_virtual_time
async def test_a_backlog_is_given_up_once_a_trim_has_made_it_needless(monkeypatch):
    forbid_joins(monkeypatch)
    async with shared_log(**SMALL | {"archive_unjoined_slices": 16}) as (
        cluster,
        member,
        producing,
    ):
        await fill(member, producing)
        async with member.leader.context.archive_budget.joining_old:
            await upgrade(cluster, monkeypatch)
            assert member.leader.archive.figures.old_slices == 6
            await cut_at(member, 3)
        await asyncio.sleep(5)
        assert (len(slices_of(member)), member.leader.archive.figures.old_slices) == (15, 0)
        await fill(member, await produce(cluster, member, "b"), 1)
        assert is_joined(member)


@pytest.mark.parametrize(("apart_bytes", "objects"), [(500, 2), (5000, 1)])
@on_virtual_time
async def test_a_round_puts_what_will_be_merged_into_another_object(apart_bytes, objects):
    async with shared_log(archive_apart_bytes=apart_bytes) as (_, member, producing):
        await producing.put(bytes(600))
        await producing.put(b"quiet", vcid=OTHER)
        await copied(member)
        assert len(member.leader.sequencer.fold.archive_objects) == objects


def test_a_merge_puts_what_will_be_merged_again_into_another_object():
    large, small = DEFAULTS.archive_apart_bytes // 2, DEFAULTS.archive_block_bytes - 1
    assert apart_by_size([large, small, large], DEFAULTS) == [[0, 2], [1]]
    assert apart_by_size([large, small], DEFAULTS) == [[0, 1]]
    assert apart_by_size([large] * 3, DEFAULTS) == [[0, 1, 2]]


async def half_kill_an_object(member, producing):
    """Return the token of an object in which only the last slice of a trimmed channel lives."""
    await fill(member, producing, 4)
    assert len({one.token for one in slices_of(member)}) == 1
    await cut_at(member, 9)
    return slices_of(member)[-1].token


async def with_much_live_data(member, producing):
    await producing.put(bytes(10_000), vcid=OTHER)
    await copied(member)


@pytest.mark.parametrize("hurry", [None, "short disk", "mostly dead", "dead age", "takeover"])
@on_virtual_time
async def test_a_half_dead_object_waits_briefly_unless_its_space_is_needed(hurry, monkeypatch):
    settings = {
        "archive_built_bytes": 500,
        "archive_dead_age_ms": 1000 if hurry == "dead age" else 10**8,
    }
    async with shared_log(**settings) as (cluster, member, producing):
        if hurry != "mostly dead":
            await with_much_live_data(member, producing)
        if hurry == "short disk":
            disk = member.leader.disk

            async def all_due(objects):
                return {one.token for one in objects if one.is_due}

            short = replace(disk.room, is_short=True)
            monkeypatch.setattr(
                type(disk), "room", property(lambda _: short, lambda *_: None), raising=False
            )
            monkeypatch.setattr(disk, "to_rewrite", all_due)
        token = await half_kill_an_object(member, producing)
        await asyncio.sleep(2.5)
        assert (slices_of(member)[0].token == token) == (hurry in (None, "takeover"))
        if hurry == "takeover":
            await cluster.assign(member := await cluster.node("next"))
        await asyncio.sleep(3)
        assert slices_of(member)[0].token != token


@pytest.mark.deep
@pytest.mark.parametrize("mode", first_in_ci(1, Kind))
def test_trimmed_messages_go_within_15_minutes_although_their_object_waits(mode, monkeypatch):
    monkeypatch.setattr(standalone, "SETTINGS", replace(standalone.SETTINGS, pchannels=1))
    secret = b"a trimmed message"

    async def main(stores):
        async with (
            stores.connect() as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            large, trimmed, moving = await client.create_channels(["large", "trimmed", "moving"])
            async with (
                large.producer() as first,
                trimmed.producer() as second,
                moving.producer() as third,
            ):
                await first.send(bytes(100_000))
                await third.send(b"gone")
                await asyncio.sleep(200)
                await second.send(secret * 100)
                await third.send(b"kept")
                await asyncio.sleep(600)
                await second.send(b"kept")
            for channel in (moving, trimmed):
                await channel.trim([one.position async for one in channel.consume(end="tail")][-1])
            waited_s = 0
            while any(secret in bytes(one.data) for one in stores.bucket.objects.values()):
                await asyncio.sleep(10)
                waited_s += 10
                assert waited_s <= 900
            assert [one.payload async for one in moving.consume(end="tail")] == [b"kept"]
            return waited_s

    assert run_on_stores(mode, main) > 240, "the object has not waited"
