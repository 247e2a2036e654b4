"""Several nodes of one replica, and one node with the replicas of many tenants."""

import asyncio
import os
from contextlib import AsyncExitStack

from benchmarks.snapshots.rig import Meter

import woodpecker as wp
from woodpecker.base.runtime.waves import in_pool
from woodpecker.bench.goals.table import Found, Goal

NODES, SNAPSHOTS, EVERY = 4, 5, 100
SMALL_BYTES, TENANTS_AT_ONCE = 100_000, 50


class Small:
    """A state that counts its saves and loads."""

    def __init__(self):
        self.saves = self.loads = 0

    def save(self, file):
        self.saves += 1
        file.write(os.urandom(SMALL_BYTES))

    def load(self, file):
        self.loads += 1
        assert len(file.read()) == SMALL_BYTES

    def replica(self, channel, **options):
        return channel.replica(len, name="state", save=self.save, load=self.load, **options)


async def _has_saved(channel, count):
    (described,) = await channel.replicas()
    return any(snapshot.messages == count for snapshot in described.snapshots)


async def four_savers(rig):
    state = Small()
    async with AsyncExitStack() as stack:
        replicas = []
        for _ in range(NODES):
            client = await stack.enter_async_context(wp.streaming.connect(rig.address))
            channel = await client.create_channel("savers", exist_ok=True)
            replicas.append(
                await stack.enter_async_context(state.replica(channel, snapshot_every=EVERY))
            )
        producer = await stack.enter_async_context(channel.producer())
        for number in range(1, SNAPSHOTS + 1):
            await producer.send_many([b"row"] * EVERY)
            await asyncio.gather(*(replica.catch_up() for replica in replicas))
            async with asyncio.timeout(60):
                while not await _has_saved(channel, number * EVERY):
                    await asyncio.sleep(0.1)
    goal = Goal("four nodes, for five snapshots", SNAPSHOTS, " saves")
    return [Found(goal=goal, value=state.saves)]


def _row(what, meter):
    wall_s, node_s, server_s = meter.seconds()
    meter.restart()
    ours = f"CPU: node {node_s:.2f} s, server {server_s:.2f} s"
    return Found(goal=Goal(what, None, " s"), value=wall_s, ours=ours)


async def tenants(rig):
    state, names, what = (
        Small(),
        [f"tenant{n}" for n in range(rig.tenants)],
        f"{rig.tenants} tenants",
    )

    async def each(work, items):
        return await in_pool(work, items, TENANTS_AT_ONCE)

    async def fill(name):
        channel = await client.create_channel(name)
        async with channel.producer() as producer:
            await producer.send(b"row")
        return channel

    async def open_replica(channel):
        return await state.replica(channel)

    async with wp.streaming.connect(rig.address) as client:
        channels = await each(fill, names)
        meter = Meter(rig)
        replicas = await each(open_replica, channels)
        found = [_row(f"{what} open their first replicas", meter)]
        await each(lambda replica: replica.snapshot(), replicas)
        found.append(_row(f"{what} save {SMALL_BYTES // 1000} KB each", meter))
        await asyncio.sleep(rig.idle_s)
        found += [_row(f"{what} are idle", meter), meter.memory(what, None)]
        await each(lambda replica: replica.close(), replicas)
        meter.restart()
        replicas = await each(open_replica, channels)
        found.append(_row(f"{what} load their snapshots", meter))
        await each(lambda replica: replica.close(), replicas)
    assert (state.saves, state.loads) == (rig.tenants, rig.tenants)
    return found
