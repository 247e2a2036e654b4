"""After a leader's crash, ticks run ahead of the clock no further than the manual says."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.merging import after_crashes

pytestmark = pytest.mark.deep

SECOND_US = 1_000_000


async def follow(channel, ticks):
    async with channel.consume(ticks=True) as items:
        async for item in items:
            ticks.append(item.tick)


async def lead_s(cluster, producer):
    return ((await producer.send(b"")).tick - cluster.town.runtime.now_us()) / SECOND_US


async def crash(cluster):
    cluster.kill("n0")
    await cluster.grow(1)


async def records_in(cluster, seconds):
    fold = cluster.leaders["p0"].sequencer.fold
    before = fold.next_seq
    await asyncio.sleep(seconds)
    return fold.next_seq - before


@pytest.mark.parametrize(("crashes", "is_quiet"), [(1, True), (5, False)], ids=["idle", "repeated"])
def test_a_merge_by_ticks_recovers_on_a_distant_bucket(crashes, is_quiet):
    # The time is virtual.
    recovery = after_crashes(Distance(put_ms=60), crashes=crashes, is_quiet=is_quiet)
    assert 0 < recovery.late_s <= 5
    assert recovery.agreed_s <= 30


@pytest.mark.parametrize("crashes", [1, 4])
def test_the_lead_is_bounded_and_soon_gone_without_a_listener(crashes):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("events")
        async with channel.producer() as producer:
            assert abs(await lead_s(cluster, producer)) < 0.1
            for _ in range(crashes):
                await crash(cluster)
                assert 1 < await lead_s(cluster, producer) <= 5
            assert await records_in(cluster, 25) == 0
            assert abs(await lead_s(cluster, producer)) < 0.1

    run_cluster(scenario, members=1)


def test_an_idle_log_is_written_only_for_a_listener_and_once_in_five_seconds():
    async def scenario(cluster):
        channel, ticks = await cluster.client.create_channel("events"), []
        assert await records_in(cluster, 50) == 0
        following = asyncio.create_task(follow(channel, ticks))
        assert 19 <= await records_in(cluster, 100) <= 20
        assert 0 <= cluster.town.runtime.now_us() - ticks[-1] < SECOND_US
        following.cancel()
        await asyncio.sleep(1)
        assert await records_in(cluster, 50) == 0

    run_cluster(scenario, members=1)


def test_a_limit_a_minute_ahead_is_honoured_and_worked_off():
    """Leaders up to version 0.5.0 leave such a limit in an idle log."""

    async def scenario(cluster):
        channel, ticks = await cluster.client.create_channel("events"), []
        following = asyncio.create_task(follow(channel, ticks))
        async with channel.producer() as producer:
            await producer.send(b"")
            plan = cluster.town.plan
            plan.settings = replace(plan.settings, tick_step_us=5 * SECOND_US)
            await crash(cluster)
            assert 50 < await lead_s(cluster, producer) <= 60
            # Signals keep up with the log's own clock, without a write for each.
            before = ticks[-1]
            assert await records_in(cluster, 20) <= 20
            assert ticks[-1] - before > 14 * SECOND_US
            await asyncio.sleep(280)
            assert abs(await lead_s(cluster, producer)) < 0.1
        following.cancel()
        assert ticks == sorted(ticks)

    run_cluster(scenario, members=1, tick_step_us=60 * SECOND_US)
