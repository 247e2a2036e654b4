"""A cluster spreads its existing partitions over new members."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import asdict

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.unit.streaming.mirror_kit import Copier, batch
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.tools.backup.test_live_backup import during

from woodpecker.cli.cluster.rebalance import plan_lines
from woodpecker.cli.cluster.status import _rebalance_lines
from woodpecker.errors import OutcomeUnknown
from woodpecker.log.upkeep.holds import holding
from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.cluster.rebalancing import rebalance
from woodpecker.streaming.codec.records import COUNTERS, FEATURES, LAYOUT
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Who
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.metadata.features import raise_level
from woodpecker.streaming.node import splitting
from woodpecker.streaming.requests import (
    ChangeChannel,
    CreateChannel,
    DescribeCluster,
    Freeze,
    SetPolicy,
)
from woodpecker.streaming.requests.splits import Rebalance

pytestmark = pytest.mark.deep


async def grown(cluster, partitions=6):
    """Create a channel on the first member, and then start two more."""
    channel = await cluster.client.create_channel("orders", partitions=partitions)
    await cluster.grow(3)
    return channel


async def send(channel, count, pause_s=0.05, padding=0):
    async with channel.producer() as producer:
        for number in range(count):
            await producer.send((b"%d" % number).ljust(padding), key=b"%d" % number)
            await asyncio.sleep(pause_s)


async def check_messages(cluster, count):
    channel = await cluster.client.open_channel("orders")
    found = [(one.partition, int(one.payload)) async for one in channel.consume(end="tail")]
    assert sorted(number for _, number in found) == list(range(count))
    assert sorted(found, key=lambda one: one[0]) == sorted(found)


def test_one_member_grows_to_three_and_then_to_five_under_load():
    async def scenario(cluster):
        sending = asyncio.ensure_future(send(await grown(cluster, 12), 120))
        await asyncio.sleep(1)
        assert await cluster.spread() == [12, 0, 0]
        await cluster.rebalance()
        assert await cluster.spread() == [4, 4, 4]
        await cluster.grow(5)
        await cluster.rebalance()
        assert sorted(await cluster.spread()) == [2, 2, 2, 3, 3]
        assert not sending.done()
        await sending
        await check_messages(cluster, 120)
        assert not (await cluster.rebalance()).steps

    run_cluster(scenario, members=5)


def test_a_dry_run_changes_nothing_and_leaves_out_a_frozen_member():
    async def scenario(cluster):
        await grown(cluster)
        await cluster.ask(Freeze(node="n1", frozen=True))
        plan = await cluster.ask(Rebalance(dry_run=True))
        assert [(step.target, step.partitions) for step in plan.steps] == [("n2", 3)]
        await asyncio.sleep(1)
        assert (await cluster.records.load(LAYOUT)).record is None

    run_cluster(scenario)


def test_an_operator_has_nothing_to_do_if_only_empty_logs_would_move():
    async def scenario(cluster):
        await grown(cluster, partitions=1)
        assert not (await cluster.rebalance()).steps

    run_cluster(scenario, pchannels=3)


def test_new_partitions_use_the_new_logs_and_a_fourth_member_gets_one_more():
    async def scenario(cluster):
        await grown(cluster)
        await cluster.rebalance()
        await cluster.client.create_channel("later", partitions=3)
        assert await cluster.spread("later") == [1, 1, 1]
        await cluster.ask(ChangeChannel(name="orders", partitions=9))
        assert await cluster.spread("orders") == [3, 3, 3]
        await cluster.grow(4)
        await cluster.client.create_channel("last", partitions=4)
        assert await cluster.spread("last") == [1, 1, 1, 1]
        assert sorted(cluster.leaders) == ["p0", "p1", "p5000", "p5001"]

    run_cluster(scenario, members=4)


def test_the_periodic_balancer_does_not_undo_a_rebalance():
    async def scenario(cluster):
        for number, log in enumerate(("p0", "p0", "p0", "p1", "p2", "p3")):
            await cluster.ask(CreateChannel(name=f"c{number}", request=f"r{number}", pchannel=log))
        await cluster.grow()
        await cluster.rebalance()
        await asyncio.sleep(15)
        assert await cluster.spread() == [3, 3]
        assert len(cluster.leaders) == 4

    run_cluster(scenario, members=2, pchannels=4, balance_interval_ms=10_000)


def test_a_busy_member_beside_idle_ones_gets_advice_until_it_is_followed():
    async def scenario(cluster):
        async def commands():
            return [need.command for need in needs_of(await cluster.ask(DescribeCluster()), ())]

        channel = await grown(cluster)
        assert await commands() == []
        await send(channel, 40, pause_s=0.1, padding=500_000)
        assert await commands() == ["woodpecker cluster rebalance"]
        await cluster.rebalance()
        assert await commands() == []

    run_cluster(scenario)


async def notices(cluster):
    return needs_of(await cluster.ask(DescribeCluster()), ())


def test_a_hot_partition_is_named_and_nothing_is_split_for_it():
    async def scenario(cluster):
        channel = await grown(cluster, 60)
        await cluster.rebalance()
        await send(channel.partition(7), 8, pause_s=0.5, padding=3_000_000)
        plan = await cluster.rebalance()
        assert (list(plan.steps), len(cluster.leaders)) == ([], 3)
        (notice,) = await notices(cluster)
        assert notice.text.startswith("Partition 7 of orders receives and serves")
        assert notice.command == "woodpecker channel describe orders"
        assert any("Partition 7 of orders" in line for line in plan_lines(plan))

        # The permission to operate does not include knowing the names of channels.
        member = next(iter(cluster.town.sides.values())).member
        grants = [users.make_grant("operate")]
        await member.access.change(lambda rules: users.with_user(rules, "ops", grants=grants))
        dialer = cluster.town.streams.dialer("ops", Principal(who=Who(user="ops")))
        endpoint = dialer.endpoint(cluster.machines["n0"].name)
        for request in (DescribeCluster(), Rebalance(dry_run=True)):
            reply = await endpoint.call(request)
            assert str(reply.hot_partitions[0]).startswith("One partition receives")
            assert "orders" not in repr(reply)

    run_cluster(scenario)


@pytest.mark.parametrize("reader", ["native", "kafka", "queue"])
def test_partitions_that_are_only_read_are_separated(reader):
    async def read(cluster, channel, index):
        if reader == "native":
            assert [one async for one in channel.partition(index).consume(end="tail")]
        elif reader == "kafka":
            assert await KafkaClient(cluster, "orders").read(index, 0)
        else:
            async with channel.partition(index).subscribe("work", shared=True) as jobs:
                assert await jobs.take(1)

    async def scenario(cluster):
        channel = await grown(cluster, 9)
        # Dealing the partitions out in turn would leave these three together.
        hot = (0, 3, 6)
        for index in hot:
            await send(channel.partition(index), 1, padding=900_000)
        await asyncio.sleep(40)
        await asyncio.gather(*(read(cluster, channel, index) for index in hot))
        await asyncio.sleep(2.5)
        plan = await cluster.ask(Rebalance(dry_run=True))
        rates = [one.after_bytes_s for one in plan.processes]
        assert min(rates) > max(20_000, max(rates) / 2)

    run_cluster(scenario)


@pytest.mark.parametrize("key", ["stream.p5000", "/p5000"], ids=["undecided", "decided"])
def test_a_run_is_finished_after_the_splitting_coordinator_dies(key):
    async def scenario(cluster):
        first, witness = [], cluster.town.witness.after_put

        def kill_once(written, value):
            witness(written, value)
            if key in written and not first:
                first.append(written)
                cluster.kill("n0")

        # A member keeps the hook that it started with.
        cluster.town.witness.after_put = kill_once
        cluster.kill("n0")
        await cluster.grow(1)
        await send(await grown(cluster), 20)
        await cluster.rebalance()
        assert await cluster.spread() == [3, 3]
        await check_messages(cluster, 20)
        async with cluster.store() as store:
            assert await store.list_logs("stream.p") == sorted(
                f"stream.{n}" for n in cluster.leaders
            )

    run_cluster(scenario)


def test_a_split_that_fails_in_its_pause_is_undone_and_spares_a_log_of_the_same_name():
    async def scenario(cluster):
        sending = asyncio.ensure_future(send(await grown(cluster), 20))
        async with cluster.store() as store:
            await store.create_log("stream.p5000")
            with pytest.raises(OutcomeUnknown, match=r"p0 did not finish.*exists"):
                await cluster.rebalance()
            await sending
            assert await store.list_logs("stream.p") == ["stream.p0", "stream.p5000"]
        await cluster.rebalance()
        assert await cluster.spread() == [2, 2, 2]
        await check_messages(cluster, 20)

    run_cluster(scenario)


def test_a_refused_split_does_not_interrupt_the_leader():
    async def scenario(cluster):
        await grown(cluster)
        leader = cluster.leaders["p0"]
        async with (
            cluster.store() as store,
            holding(store.environment, "stream.p0", leader.log.log_id),
        ):
            with pytest.raises(OutcomeUnknown, match="a backup is copying"):
                await cluster.rebalance()
        with pytest.raises(Refused, match="its own slots"):
            await cluster.split("p0", n1=[1, 2], n2=[2])
        assert cluster.leaders == {"p0": leader}
        await cluster.split("p0", n1=[1, 2])
        assert await cluster.spread() == [4, 2, 0]

    run_cluster(scenario)


def test_a_mirror_is_promoted_after_a_split():
    async def scenario(cluster):
        copier = await Copier(cluster.client, "orders").create(partitions=3)
        await copier.append(0, 2, batch(0, "xx"), partition=1)
        await cluster.grow()
        await cluster.rebalance()
        await copier.promote([0, 2, 0])
        assert [state.promoted_at for state in await copier.states()] == [0, 2, 0]

    run_cluster(scenario)


async def keep_busy(channel, seconds=8):
    await send(channel, 5 * seconds, pause_s=0.2, padding=100_000)


def test_a_log_is_split_unasked_once_that_is_allowed():
    async def scenario(cluster):
        await cluster.ask(SetPolicy(balance=False))
        channel = await grown(cluster)
        await keep_busy(channel)
        assert await cluster.spread() == [6, 0, 0]
        await cluster.ask(SetPolicy())
        await keep_busy(channel, 16)
        assert all(await cluster.spread())
        why, what, *_ = _rebalance_lines(
            asdict(await cluster.ask(DescribeCluster()))["last_rebalance"]
        )
        assert why.endswith("because n0 had 300% of the average load:")
        assert what.startswith("  split") and what.endswith("off log p0 for n1")

    run_cluster(scenario, balance_interval_ms=3_000)


def test_a_fixed_number_of_logs_is_not_split_unasked():
    async def scenario(cluster):
        await keep_busy(await grown(cluster))
        assert await cluster.spread() == [6, 0, 0]

    run_cluster(scenario, pchannels=1, balance_interval_ms=3_000)


async def chosen(cluster):
    return (await cluster.records.load(COUNTERS)).record.chosen


def test_status_explains_the_bound_and_an_operator_lifts_it():
    async def scenario(cluster):
        for name in "ab":
            await cluster.ask(CreateChannel(name=name, request=name, pchannel="p0"))
        await cluster.grow()
        await asyncio.gather(*[keep_busy(await cluster.client.open_channel(one)) for one in "ab"])
        (notice,) = await notices(cluster)
        assert "--more-logs" in notice.command
        assert "--more-logs" in plan_lines(await cluster.rebalance())[-1]
        assert (await cluster.spread(), await chosen(cluster)) == ([2, 0], 0)
        await rebalance(cluster.client.environment, more_logs=True)
        assert (await cluster.spread(), await chosen(cluster)) == ([1, 1], 5)

    run_cluster(scenario, members=2, first_pchannels=4, balance_interval_ms=3_000)


@pytest.mark.parametrize(("level", "logs", "count"), [(7, 2, 0), (7, 3, 3), (8, 3, 0)])
def test_only_the_upgrade_of_a_store_beyond_its_budget_records_its_logs(level, logs, count):
    async def scenario(cluster):
        await cluster.records.change(FEATURES, lambda _: Features(level=level))
        await raise_level(cluster.records)
        assert await chosen(cluster) == count

    run_cluster(scenario, first_pchannels=logs)


def test_new_partitions_use_all_busy_logs_of_a_cluster_that_has_shrunk():
    async def scenario(cluster):
        channel = await cluster.client.create_channel("orders", partitions=4)
        await cluster.split("p0", n0=[1, 2])
        for name, logs in (("idle", 1), ("busy", 2)):
            new = await cluster.client.create_channel(name, partitions=4)
            assert len({new.partition(index).pchannel for index in range(4)}) == logs
            await keep_busy(channel, 4)

    run_cluster(scenario)


def test_the_command_waits_for_an_automatic_plan_and_then_makes_its_own():
    async def scenario(cluster):
        await grown(cluster)
        while not (await cluster.ask(DescribeCluster())).is_rebalancing:
            await asyncio.sleep(0.02)
        await cluster.rebalance()
        assert await cluster.spread() == [2, 2, 2]

    run_cluster(scenario, first_pchannels=2, balance_interval_ms=2_000)


def test_a_split_yields_to_a_backup_that_begins_while_it_is_prepared(monkeypatch):
    async def scenario(cluster):
        await grown(cluster)
        leader = cluster.leaders["p0"]
        async with cluster.store() as store, AsyncExitStack() as stack:
            hold = holding(store.environment, "stream.p0", leader.log.log_id)
            during(
                monkeypatch,
                splitting.Splitting,
                "_seal_early",
                before=lambda: stack.enter_async_context(hold),
            )
            with pytest.raises(OutcomeUnknown, match="a backup is copying"):
                await cluster.rebalance()
        assert cluster.leaders == {"p0": leader}
        assert not (await cluster.layout()).attempts

    run_cluster(scenario)
