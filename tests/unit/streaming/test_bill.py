"""What three members pay for their requests, with and without limits."""

import asyncio
from dataclasses import replace

import pytest
from tests.tiers import first_in_ci

from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.members import cost_per_month, send_steadily, three_members
from woodpecker.bench.distant.model import run_model
from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.core.cluster.bill import LONGEST_SPACING_MS, share, spacing_ms
from woodpecker.streaming.requests import DescribeCluster, Move
from woodpecker.streaming.settings import DEFAULTS

SECONDS = 10


def served(work, **settings):
    async def run(bucket):
        async with three_members(bucket, replace(DEFAULTS, **settings)) as client:
            return await work(bucket, client)

    return run_model(run, Distance(put_ms=60, seed=1))


async def ask(client, request):
    return await ask_coordinator(client.environment, request, "ask")


def loaded(*, partitions=6, rate=40, **settings):
    """Return the cost by the bucket's own count, the bill that is shown, and the worst latency."""

    async def work(bucket, client):
        channel = await client.create_channel("orders", partitions=partitions)
        await asyncio.sleep(15)
        sending = asyncio.ensure_future(send_steadily(channel, 2 * SECONDS + 1, rate=rate))
        await asyncio.sleep(SECONDS)
        before = bucket.traffic()
        await asyncio.sleep(SECONDS)
        cost = cost_per_month(bucket.traffic() - before, SECONDS)
        return cost, (await ask(client, DescribeCluster())).bill, max(await sending)

    return served(work, **settings)


@pytest.mark.deep
def test_without_a_limit_each_member_writes_one_log_and_the_bill_says_what_that_costs():
    cost, bill, _ = loaded(rate=100)
    # Three busy logs and the heartbeats cost about $650, and a fourth log would add $200.
    assert 400 < cost < 700
    assert (len(bill.blocks), bill.limit) == (3, 0)
    assert bill.total == pytest.approx(cost, rel=0.05)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("partitions", "pchannels"), first_in_ci(1, [(6, None), (1, None), (8, 8)])
)
def test_the_limit_is_for_the_whole_service_however_many_logs_are_busy(partitions, pchannels):
    cost, bill, slowest_s = loaded(
        partitions=partitions, pchannels=pchannels, max_cost_per_month=150
    )
    assert cost == pytest.approx(150, rel=0.1)
    assert bill.total == pytest.approx(cost, rel=0.1)
    assert bill.limit == 150
    assert slowest_s < 2 * spacing_ms(0, 120 / len(bill.blocks)) / 1000 + 0.3


@pytest.mark.deep
def test_linger_spaces_the_blocks_of_each_log():
    _, bill, slowest_s = loaded(linger_ms=500)
    assert bill.blocks == pytest.approx([2 * 12.96] * 3, rel=0.1)
    assert slowest_s < 2 * 0.5 + 0.3


@pytest.mark.deep
@pytest.mark.parametrize("settings", [{"linger_ms": 2_000}, {"max_cost_per_month": 1}])
def test_a_lone_message_is_written_at_once_and_a_paced_log_can_move(settings):
    async def work(_bucket, client):
        loop = asyncio.get_running_loop()
        channel = await client.create_channel("orders")
        async with channel.producer() as producer:
            for _ in range(3):
                await asyncio.sleep(7)
                began = loop.time()
                await producer.send(b"lone")
                assert loop.time() - began < 0.4
        sending = asyncio.ensure_future(send_steadily(channel, 20, rate=5))
        await asyncio.sleep(8)
        await ask(client, Move(pchannel=channel.pchannel))
        assert 1.5 < max(await sending) < 5
        assert len([message async for message in channel.consume(end="tail")]) == 103

    served(work, **settings)


@pytest.mark.deep
def test_a_split_pauses_producers_briefly_and_costs_what_its_plan_says():
    async def work(_bucket, client):
        channel = await client.create_channel("orders", partitions=6)
        sending = asyncio.ensure_future(send_steadily(channel, 2 * SECONDS + 7, rate=80))
        await asyncio.sleep(SECONDS + 1)
        before = (await ask(client, DescribeCluster())).bill.total
        plan = await rebalance(client.environment)
        await asyncio.sleep(SECONDS + 2)
        added = (await ask(client, DescribeCluster())).bill.total - before
        assert added == pytest.approx(plan.added_per_month, rel=0.2)
        assert max(await sending) < 4

    served(work, pchannels=1)


def test_logs_that_need_little_leave_the_rest_to_the_others():
    assert share(100, 10, []) == 90
    assert share(100, 10, [500, 500]) == 30
    assert share(100, 10, [10, 500]) == 40
    assert share(100, 400, [500]) == 25


def test_linger_is_the_longest_wait_under_a_limit():
    assert spacing_ms(0, None) == 0
    assert spacing_ms(0, 129.6) == pytest.approx(100)
    assert spacing_ms(50, 129.6) == 50
    assert spacing_ms(0, 0.1) == LONGEST_SPACING_MS
