"""Scenarios that kill and pause the members of a cluster, and the workers that use it."""

from __future__ import annotations

import asyncio

from woodpecker.testing.internal.rig.cluster import Cluster
from woodpecker.testing.internal.rig.command import flag, scenario
from woodpecker.testing.internal.rig.plan import ALL
from woodpecker.testing.internal.rig.run import Run


@scenario(flag("--kills", 5), flag("--members", 3))
async def crash(run: Run, kills: int, members: int) -> None:
    """Kill all members and all clients at once."""
    cluster = await Cluster(run, is_alone=members == 1).start(members)
    load = await cluster.load(clients=(*ALL, "acks=1", "offsets", "topics"))
    for _ in range(kills):
        async with run.fault("everything killed"):
            await run.sleep(0, 3)
            await asyncio.gather(load.kill(), cluster.kill())
            await cluster.start()
        await load.check()
        await load.start()
