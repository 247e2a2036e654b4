"""A cluster counts the requests of groups as load, and spreads it."""

import asyncio
import itertools
from contextlib import asynccontextmanager

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.combinations.stateful.reference import Row
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_rebalancing import check_messages, notices, send

from woodpecker.base.runtime.scheduler import Kind
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.cli.cluster.rebalance import plan_lines
from woodpecker.streaming.core.cluster.traffic import BATCH_US, LOOKUP_US, RECORD_US
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.node.upkeep import metrics
from woodpecker.streaming.requests import SetPolicy
from woodpecker.streaming.requests.splits import Rebalance

pytestmark = pytest.mark.deep


@pytest.fixture
def costly_commits(monkeypatch):
    """Let each commit stand for twenty, so that a test needs only a few."""
    monkeypatch.setattr(metrics, "LOOKUP_US", 20 * LOOKUP_US)
    monkeypatch.setattr(metrics, "RECORD_US", 20 * RECORD_US)


@asynccontextmanager
async def committing(cluster, logs, homes):
    """Commit four times a second in each of these logs, and check that nothing was lost."""
    last = {}

    async def commit(client):
        for offset in itertools.count(1):
            await client.commit(0, offset)
            last[client] = offset
            await asyncio.sleep(0.25)

    names = [f"group{number}" for number in range(50)]
    groups = [next(one for one in names if f"p{home_of(one, homes)}" == log) for log in logs]
    clients = [KafkaClient(cluster, "orders", group=group) for group in groups]
    tasks = [asyncio.ensure_future(commit(client)) for client in clients]
    yield
    await cancel_and_wait(*tasks)
    for client in clients:
        assert await client.committed(0) >= last[client]


def owners(cluster):
    return {name: (one.context.node, one.term) for name, one in cluster.leaders.items()}


@pytest.mark.usefixtures("costly_commits")
def test_two_busy_homes_are_separated():
    async def scenario(cluster):
        await cluster.client.create_channel("orders", partitions=4)
        await cluster.grow()
        await cluster.rebalance()
        await cluster.ask(SetPolicy(balance=False))
        before = owners(cluster)
        homes = [name for name, (node, _) in before.items() if node == "n0"]
        async with committing(cluster, homes, 4):
            await asyncio.sleep(14)
            advice = [one.text for one in await notices(cluster)]
            await cluster.ask(SetPolicy())
            await asyncio.sleep(6)
            after = owners(cluster)
            await asyncio.sleep(8)
            assert owners(cluster) == after
        assert "of a core on requests, while n1 has" in advice[0]
        assert sorted(after[name][0] for name in homes) == ["n0", "n1"]

    run_cluster(scenario, members=2, pchannels=4, balance_interval_ms=3_000)


@pytest.mark.parametrize(("storm_s", "moved_s"), [(0, 0), (20, 30), (300, 120)])
def test_a_new_member_gets_a_log_once_clients_have_stopped_connecting(storm_s, moved_s):
    async def storm(scheduler):
        for _ in range(storm_s):
            scheduler.queues[Kind.LOGIN].work_us += 100_000
            await asyncio.sleep(1)

    async def scenario(cluster):
        await cluster.client.create_channel("orders", partitions=4)
        storming = asyncio.ensure_future(storm(cluster.nodes["n0"].scheduler))
        await asyncio.sleep(4)
        await cluster.grow()
        begun_s = asyncio.get_running_loop().time()
        while not cluster.nodes["n1"].owners:
            await asyncio.sleep(1)
        assert moved_s - 6 <= asyncio.get_running_loop().time() - begun_s < moved_s + 6
        await cancel_and_wait(storming)

    run_cluster(scenario, members=2, pchannels=2, balance_interval_ms=3_000)


@pytest.mark.usefixtures("costly_commits")
def test_all_partitions_are_split_off_a_log_whose_groups_are_busy():
    async def scenario(cluster):
        channel = await cluster.client.create_channel("orders", partitions=2)
        await cluster.grow()
        async with committing(cluster, ["p0"], 1):
            sending = asyncio.ensure_future(send(channel, 40, pause_s=0.5, padding=200_000))
            await asyncio.sleep(16)
            plan = await cluster.rebalance()
            await sending
        assert "cores for requests" in plan_lines(plan)[0].lower()
        assert await cluster.spread() == [0, 2]
        assert not (await cluster.ask(Rebalance(dry_run=True))).steps
        await check_messages(cluster, 40)

    run_cluster(scenario, members=2)


def test_a_leader_reports_its_batches_and_its_transactions():
    async def scenario(cluster):
        await cluster.client.create_channel("orders")
        client, reports = KafkaClient(cluster, "orders"), []

        async def watch():
            while True:
                reports.append(cluster.leaders["p0"].counts.last_second)
                await asyncio.sleep(1)

        watching = asyncio.ensure_future(watch())
        await client.produce(0, [Row(0, 0, b"k", b"v")], client.transactional_id)
        await client.end_transaction(commit=True)
        await asyncio.sleep(3)
        await cancel_and_wait(watching)
        # The producer starts, adds a partition and commits, and the last two write a record each.
        assert sum(one.coordination_us for one in reports) == 3 * LOOKUP_US + 2 * RECORD_US
        assert sum(sum(one.request_us) for one in reports) == BATCH_US
        assert reports[-1].is_idle

    run_cluster(scenario, members=1)
