"""One member grows to three on virtual time, and members are killed after a step of the split."""

import asyncio
import random
from collections import Counter
from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tests.combinations.growth.load import PACE_S, PARTITIONS, PAYMENTS, SETTINGS, Load, until
from tests.combinations.stateful.cluster import without_threads_and_sockets
from tests.combinations.stateful.kafka_client import TRANSACTIONAL_ID, KafkaClient
from tests.faults.split_steps import STEPS, after_each_step
from tests.kit.sim.disk import SimDisk
from tests.kit.sim.fleet import ROOMY_BYTES, Fleet, SimNode
from tests.kit.sim.world import Machine
from tests.kit.stream_sim.town import TownMachine
from tests.tiers import first_in_ci, in_ci
from tests.unit.streaming import split_kit
from tests.unit.tools.backup.kit import back_up

from woodpecker.log.rules.ids import Kind
from woodpecker.testing.sim.loop import current, simulated_loop
from woodpecker.testing.sim.weather import Weather
from woodpecker.tools import backup

CASES = list(product(("object", "quorum"), STEPS, ("one", "all")))


class Kafka:
    def __init__(self, cluster):
        self._cluster = cluster
        self._producer = KafkaClient(cluster, PAYMENTS)

    async def transact(self, messages, *, commit):
        for partition, (key, value) in enumerate(messages):
            batch = [SimpleNamespace(key=key, value=value)]
            await self._producer.produce(partition, batch, TRANSACTIONAL_ID)
        await asyncio.sleep(PACE_S)
        await self._producer.end_transaction(commit=commit)

    async def read(self, topic):
        consumer = KafkaClient(self._cluster, topic)
        return [
            (row.key, row.value) for n in range(PARTITIONS) for row in await consumer.read(n, 0)
        ]


def client_with_background_work(machine, *, background):
    """Have members seal and drop segments, as real ones do."""
    return Machine.client(machine, background=background or machine.name.startswith("n"))


def new_cluster(seed):
    return split_kit.GrowingCluster(3, seed, replace(split_kit.SETTINGS, **SETTINGS))


async def use_journals(town, prefix="journal"):
    """Start three LogStore nodes, and create all logs in mode ``quorum``."""
    fleet = Fleet(town, random.Random(0), lambda: (Weather(), Weather()))
    for number in range(3):
        disk = SimDisk(random.Random(number), capacity_bytes=ROOMY_BYTES, sync_ms=fleet.sync_ms)
        fleet.nodes.append(SimNode(name=f"{prefix}{number}", disk=disk))
    town.kind, town.witness.copies_of = Kind.QUORUM, fleet.copies_of
    fleet.wake()
    await fleet.wait_up()


async def rebalance_with_a_kill(cluster, load, step, victims):
    killed = []

    async def kill(finished):
        if finished == step and not killed:
            killed.extend(cluster.machines if victims == "all" else [current().name.split(".")[0]])
            for name in killed:
                cluster.kill(name)
            await asyncio.sleep(0)

    async def restart():
        await until(lambda: killed)
        if victims == "one":
            # The survivors finish or undo the split by themselves.
            await cluster.settle()
        await cluster.grow()

    with after_each_step(kill):
        await asyncio.gather(restart(), load.rebalance())


async def grow(mode, step, victims, directory):
    cluster = new_cluster(step)
    if mode == "quorum":
        await use_journals(cluster.town)
    await cluster.grow(1)
    load = Load(cluster.client, Kafka(cluster))
    async with load.running():
        await cluster.grow()
        assert await cluster.spread() == [12, 0, 0]
        await rebalance_with_a_kill(cluster, load, step, victims)
    async with cluster.store() as store:
        await backup.back_up(store, directory, lambda *_: None)
        assert await store.list_logs() == sorted(one.log.name for one in cluster.leaders.values())
        for name in await store.list_logs():
            assert (await store.environment.catalog.read(name)).options.mode == mode
    await load.check_stored(cluster.client, Kafka(cluster))
    await load.check_expiry(lambda: (one.data for one in cluster.town.bucket.objects.values()))
    for machine in cluster.town.machines.values():
        machine.kill()

    restored = new_cluster("restored")
    async with restored.store() as store:
        await backup.restore(store, directory, lambda *_: None)
    await restored.grow(1)
    await load.check_stored(restored.client, Kafka(restored))
    assert not cluster.town.failures + restored.town.failures


def simulate(scenario):
    sealing = patch.object(TownMachine, "client", client_with_background_work)
    with simulated_loop() as loop, without_threads_and_sockets(loop), sealing:
        loop.run_until_complete(asyncio.wait_for(scenario, 200))
        assert not loop.complaints


@pytest.mark.deep
@pytest.mark.parametrize(("mode", "step", "victims"), in_ci(CASES[::22], CASES))
def test_a_kill_during_a_split_loses_nothing(mode, step, victims, tmp_path):
    simulate(grow(mode, step, victims, tmp_path))


async def back_up_under_load(mode, directory):
    cluster = new_cluster(mode)
    if mode == "quorum":
        await use_journals(cluster.town)
    await cluster.grow(1)
    load = Load(cluster.client, Kafka(cluster))
    async with load.running():
        await cluster.grow()
        await load.rebalance()
        before = await Kafka(cluster).read(PAYMENTS)
        async with cluster.store() as store:
            await back_up(store, directory, lambda: load.progress(rounds=15))
    for machine in cluster.town.machines.values():
        machine.kill()

    restored = new_cluster("restored")
    async with restored.store() as store:
        await backup.restore(store, directory, lambda *_: None)
    await restored.grow(1)
    await asyncio.sleep(1)
    found = await Kafka(restored).read(PAYMENTS)
    assert set(before) <= set(found)
    # Each transaction has one message with each key.
    assert len(set(Counter(key for key, _ in found).values())) == 1


@pytest.mark.deep
@pytest.mark.parametrize("mode", first_in_ci(1, ["quorum", "object"]))
def test_a_backup_of_split_logs_under_load_has_whole_transactions(mode, tmp_path):
    simulate(back_up_under_load(mode, tmp_path))
