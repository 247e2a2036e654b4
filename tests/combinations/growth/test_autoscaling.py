"""Members come and go with no operator. ``elastic.py`` checks the invariants meanwhile."""

import asyncio
import random

import pytest
from tests.combinations.growth.elastic import PARTITIONS, SPREAD_S, simulate
from tests.combinations.growth.test_simulated import use_journals
from tests.kit.kafka_sim.ailments import ailing
from tests.seeds import seeds
from tests.unit.tools.backup.kit import back_up

from woodpecker.log.metadata.node_records import NodeRecords
from woodpecker.log.rules.ids import Kind

pytestmark = [pytest.mark.deep, pytest.mark.parametrize("seed", seeds(1))]


@pytest.mark.slow
def test_flapping_members_cause_no_split_until_they_stay(seed):
    async def scenario(elastic):
        cluster, chance = elastic.cluster, random.Random(seed)
        async with elastic.running():
            for _ in range(4):
                await cluster.grow()
                await asyncio.sleep(chance.uniform(5, 40))
                cluster.kill(chance.choice(list(cluster.nodes)))
                await asyncio.sleep(chance.uniform(0, 20))
            assert not await elastic.splits()
            await cluster.grow()
            await elastic.check_spread()

    simulate(scenario, members=4, seed=seed)


@pytest.mark.slow
def test_a_sick_member_gets_no_load_and_causes_no_split(seed):
    async def scenario(elastic):
        cluster = elastic.cluster
        async with elastic.running():
            await cluster.grow()
            victim = cluster.machines[f"n{seed % 3}"]
            with ailing(cluster.town, "refuses writes", [victim], 1):
                await asyncio.sleep(SPREAD_S)
                (sick,) = [one for one in (await elastic.state()).nodes if one.sick]
                assert not sick.pchannels and not await elastic.splits()
            await elastic.check_spread(within_s=30 + SPREAD_S)

    simulate(scenario, seed=seed)


def test_one_hot_partition_is_neither_split_nor_passed_around(seed):
    async def scenario(elastic):
        elastic.bytes_s = [100] * PARTITIONS
        elastic.bytes_s[seed % PARTITIONS] = 150_000
        async with elastic.running():
            await elastic.cluster.grow()
            await asyncio.sleep(20)
        assert not await elastic.splits()

    simulate(scenario, seed=seed, first_pchannels=2)


def test_a_split_waits_for_a_backup(seed, tmp_path):
    async def scenario(elastic):
        async with elastic.running():
            await elastic.cluster.grow()
            async with elastic.cluster.store() as store:
                await back_up(store, tmp_path, lambda: asyncio.sleep(SPREAD_S))
            assert "a backup is copying" in (await elastic.state()).rebalance_fault
            assert not await elastic.splits()
            await elastic.check_spread(within_s=300)

    simulate(scenario, members=2, seed=seed)


def test_only_the_member_without_a_journal_is_forgotten(seed):
    async def scenario(elastic):
        cluster, town = elastic.cluster, elastic.cluster.town

        async def journals():
            found = await NodeRecords(town.records, town.runtime).all()
            return [(one.record.node, one.record.state, one.record.incarnation) for one in found]

        await use_journals(town, prefix="n")
        # Clients that dial n0 must reach the member, and not its journal of the same name.
        town.newest["n0"] = cluster.machines["n0"].name
        town.kind, before = Kind.OBJECT, await journals()
        async with elastic.running():
            await cluster.grow()
            await elastic.check_spread()
            elastic.may_space = True
            cluster.kill(f"n{seed % 3}")
            cluster.kill("n3")
            await elastic.check_spread()
        assert [one.node for one in (await elastic.state()).nodes] == ["n0", "n1", "n2"]
        assert await journals() == before

    simulate(scenario, members=4, seed=seed)


@pytest.mark.slow
def test_a_cluster_is_slowed_only_while_it_has_shrunk_and_reuses_its_logs(seed):
    async def scenario(elastic):
        cluster = elastic.cluster
        async with elastic.running():
            await cluster.grow()
            await elastic.check_spread()
            splits = await elastic.splits()
            for name in random.Random(seed).sample(list(cluster.nodes), 3):
                cluster.kill(name)
            await asyncio.sleep(30)
            assert not await elastic.rush()
            elastic.may_space = True
            await asyncio.sleep(45)
            assert await elastic.rush()
            await cluster.grow()
            await elastic.check_spread(within_s=30)
            elastic.may_space = False
        assert await elastic.splits() == splits

    simulate(scenario, members=4, seed=seed)
