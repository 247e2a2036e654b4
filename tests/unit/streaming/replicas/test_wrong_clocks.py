"""No clock stalls the replicas of a channel that has grown, or makes them differ [C1701, C1702]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.kit import Rows
from tests.unit.streaming.replicas.test_key_order import put
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.streaming.coordinator.changing import Changes
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

HOUR_US = 3_600_000_000


async def grown(cluster):
    """Return a channel whose two partitions have a log each, and the leaders of those."""
    await cluster.client.create_channel("rows", own_log=True)
    rows = await cluster.client.alter_channel("rows", partitions=2)
    leaders = [cluster.leaders[rows.partition(number).pchannel] for number in range(2)]
    assert leaders[0] is not leaders[1]
    return rows, leaders


def shift_ticks(leader, by_us):
    """Leave a log's ticks as a leader with such a clock would."""
    clock = leader.sequencer._clock
    ticking = replace(clock.ticking, at_us=clock.ticking.at_us + by_us)
    leader.sequencer._clock = replace(clock, ticking=ticking)


async def check_replicas(rows):
    """Write one key to both partitions, as a Kafka producer can."""
    values = [str(number) for number in range(6)]
    async with rows.replica((live := Rows()).apply) as replica:
        for number, value in enumerate(values):
            await put(rows.partition(number % rows.partitions), b"key", value)
            await replica.catch_up(timeout_s=3)
    async with rows.replica((late := Rows()).apply):
        assert late.seen == live.seen == values


@pytest.mark.parametrize("ahead_us", [4_500_000, 240_000_000, 3 * HOUR_US])
def test_a_replica_does_not_wait_for_ticks_that_are_behind_those_of_another_log(ahead_us):
    async def scenario(cluster):
        rows, (ahead, _) = await grown(cluster)
        shift_ticks(ahead, ahead_us)
        await check_replicas(rows)

    run_cluster(scenario, members=1)


@pytest.mark.deep
@pytest.mark.parametrize("error_us", [-3 * HOUR_US, 240_000_000])
def test_a_member_with_a_wrong_clock_neither_stalls_replicas_nor_puts_ticks_ahead(error_us):
    async def scenario(cluster):
        runtime = cluster.town.runtime
        if error_us > 0:
            await cluster.grow(2)
            cluster.start("n2", clock_error_us=error_us)
        # One that is behind is alone at first, so nobody can tell, and it gets logs.
        await cluster.client.create_channel("rows", own_log=True)
        await cluster.grow()
        rows = await cluster.client.alter_channel("rows", partitions=4)
        leaders = [cluster.leaders[rows.partition(number).pchannel] for number in range(4)]
        assert {leader.runtime.clock_error_us for leader in leaders} == {0, error_us}

        await check_replicas(rows)
        await asyncio.sleep(60)
        assert all(abs(one.sequencer.clock_us - runtime.now_us()) < 100_000 for one in leaders)

    run_cluster(scenario, clock_error_us=min(error_us, 0))


def test_ticks_that_agree_are_left_alone(monkeypatch):
    async def scenario(cluster):
        await check_replicas((await grown(cluster))[0])

    asked, align = [], Changes.align
    monkeypatch.setattr(Changes, "align", lambda *given: asked.append(given) or align(*given))
    run_cluster(scenario, members=1)
    assert not asked


def test_a_replica_says_why_it_waits_if_the_coordinator_cannot_help(monkeypatch, caplog):
    async def refuse(*_):
        raise Refused(Refusal(kind=ErrorCode.INVALID, message="AlignTicks is not served"))

    async def scenario(cluster):
        rows, (ahead, _) = await grown(cluster)
        async with rows.replica(Rows().apply) as replica:
            shift_ticks(ahead, 30_000_000)
            await replica.wait_for(await put(rows.partition(0), b"key", "a"))

    monkeypatch.setattr(Changes, "align", refuse)
    run_cluster(scenario, members=1)
    assert caplog.text.count("a replica lags, because the ticks of its partitions are 30 s") == 1


@pytest.mark.parametrize("is_restarted", [False, True])
def test_ticks_that_are_years_ahead_expire_nothing_early_in_other_logs(is_restarted):
    async def scenario(cluster):
        rows, (ahead, other) = await grown(cluster)
        await cluster.client.alter_channel("rows", retention_age_s=3_600)
        await put(rows.partition(1), b"old", "0")
        shift_ticks(ahead, 20_000 * HOUR_US)
        async with rows.replica(Rows().apply) as replica:
            await replica.wait_for(await put(rows.partition(0), b"key", "1"))
        await put(rows.partition(1), b"new", "2")
        if is_restarted:
            cluster.kill("n0")
            await cluster.grow()
        await asyncio.sleep(150)

        sequencer, now_us = cluster.leaders[other.name].sequencer, cluster.town.runtime.now_us()
        assert sequencer.clock_us > now_us + 19_000 * HOUR_US
        assert sequencer.age_clock_us <= now_us  # which compaction also goes by
        assert (await rows.partition(1).count()).messages == 2

    run_cluster(scenario, members=1)


def test_a_log_that_catches_up_with_the_clock_ages_nothing():
    async def scenario(cluster):
        _, (behind, _) = await grown(cluster)
        shift_ticks(behind, -50_000_000)
        sequencer, now_us = behind.sequencer, cluster.town.runtime.now_us()
        before_us = sequencer.age_clock_us
        sequencer.follow_clock(now_us, now_us)
        assert sequencer.age_clock_us == before_us

    run_cluster(scenario, members=1)
