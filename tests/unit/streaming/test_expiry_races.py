"""The race of ``expiry_race.py`` on three simulated members, through kills and a split [C1811]."""

import asyncio
from contextlib import suppress

import pytest
from tests.seeds import seeds
from tests.unit.streaming.expiry_race import Race
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.streaming.core.refusals import Refused

pytestmark = pytest.mark.deep


async def watch(cluster, race):
    while True:
        await asyncio.sleep(0.05)
        for leader in cluster.leaders.values():
            # A successor may lack a deletion that was not durable.
            if leader.sequencer.acked == leader.sequencer.fold.next_seq:
                for vcid in leader.sequencer.fold.deleted:
                    race.gone_s.setdefault(vcid, race.now_s())


async def disturb(cluster, rng):
    for step in rng.sample(["kill", "kill", "kill", "split"], 4):
        await asyncio.sleep(rng.uniform(5, 9))
        if step == "kill":
            cluster.kill(rng.choice([*cluster.machines, cluster.leaders["p0"].context.node]))
            await asyncio.sleep(rng.uniform(0, 3))
            await cluster.grow()
            continue
        while not (await cluster.layout()).splits:
            leader = max(
                cluster.leaders.values(), key=lambda one: len(one.sequencer.fold.vchannels)
            )
            node = rng.choice(sorted(cluster.machines.keys() - {leader.context.node}))
            with suppress(Refused):
                await cluster.split(
                    leader.name, **{node: list(leader.sequencer.fold.vchannels)[1::2]}
                )
            await cluster.settle()


@pytest.mark.parametrize("seed", seeds(1, slow=32))
def test_no_acknowledged_message_is_lost_with_an_earlier_deletion(seed):
    async def scenario(cluster):
        race = Race(cluster.client, seed)
        await cluster.client.create_channels(["stays0", "stays1"])
        await cluster.grow()
        watching = asyncio.ensure_future(watch(cluster, race))
        await race.around(disturb(cluster, race.rng))
        await asyncio.sleep(30)
        watching.cancel()
        assert await race.has_ended()
        await race.check()

    run_cluster(scenario, seed=seed, timeout_s=1_800)
