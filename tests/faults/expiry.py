"""Writers race with expiry and conditional deletions, while members are killed and a log is split."""

import asyncio
from collections import defaultdict
from contextlib import suppress

from tests.faults.splits import ONE_LOG
from tests.kit.faults.service_runs import kill_for_a_while
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.unit.streaming.expiry_race import Race

import woodpecker as wp
from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests import DescribeCluster, ListChannels
from woodpecker.streaming.requests.splits import Portion, SplitLog


@scenario(flag("--kills", 6), has_cluster=False)
async def expiry(run, kills):
    """Kill members and split a log under writers whose channels expire and are deleted."""
    cluster = await Cluster(run, settings=ONE_LOG).start(3)

    async def disturb():
        for step in run.rng.sample(["split", *["kill"] * kills], kills + 1):
            await run.sleep(4, 7)
            async with run.fault(step):
                if step == "kill":
                    await kill_for_a_while(run, run.rng.choice(cluster.members), most_s=2)
                else:
                    await run.until(lambda: _split(client.environment), "a log is split", poll_s=1)

    async with wp.streaming.connect(cluster.addresses, timeout_s=run.patience_s) as client:
        race = Race(client, run.rng.random())
        await client.create_channels([f"stays{number}" for number in range(6)])
        watching = run.spawn(_watch(race))
        await race.around(disturb())
        await run.until(race.has_ended, "all idle channels expire")
        watching.cancel()
        await race.check()
    run.report.counts.update(race.outcomes)


async def _watch(race):
    while True:
        await asyncio.sleep(0.1)
        known = {vcid for _, vcid in race.acknowledged}
        with suppress(wp.Unavailable):
            listed = await ask_coordinator(race.client.environment, ListChannels(), "list")
            for vcid in known - {one.vcid for one in listed.channels}:
                race.gone_s.setdefault(vcid, race.now_s())


async def _split(env):
    """Split the log with the most channels, and return whether that has succeeded."""
    slots = defaultdict(set)
    nodes = {one.node for one in (await ask_coordinator(env, DescribeCluster(), "look")).nodes}
    for one in (await ask_coordinator(env, ListChannels(), "list")).channels:
        slots[one.pchannel].add(slot_of(one.vcid))
    parent = max(slots, key=lambda log: len(slots[log]))

    def request(entry):
        portion = Portion(node=min(nodes - {entry.node}), slots=sorted(slots[parent])[::2])
        return SplitLog(pchannel=parent, term=entry.term, portions=[portion])

    with suppress(wp.OutcomeUnknown, wp.Unavailable):
        await ask_owner(env, parent, request, "split")
        return True
    return False
