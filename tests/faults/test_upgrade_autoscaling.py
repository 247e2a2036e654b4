"""A rolling upgrade splits nothing before `cluster upgrade`, and slows nobody even after it."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack

import pytest
from tests.faults.test_upgrade_members import Cluster, start

from woodpecker.app.streaming import connect
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.proxy import delayed
from woodpecker.bench.servers import started

pytestmark = pytest.mark.timeout(900)

RELEASE = "e1953cc0"  # the last one below feature level 8
LOGS = 8  # three members have a budget of six
# This outlasts the wait for a split, and a new coordinator's wait before it spaces blocks.
WATCH_S = 80


async def send(partition, size_bytes, pause_s, ending):
    count = 0
    async with partition.producer() as producer:
        while not ending.is_set():
            await producer.send((b"%d" % count).ljust(size_bytes))
            count += 1
            await asyncio.sleep(pause_s)
    assert [int(one.payload) async for one in partition.consume(end="tail")] == list(range(count))


async def has_split(cluster):
    """Also check that no block is spaced."""
    state = json.loads(await cluster.run("--output", "json", "cluster", "status"))
    assert not state["bill"]["interval_ms"]
    return any(one["pchannel"] == "p5000" for one in state["pchannels"])


@pytest.mark.slow
async def test_an_uneven_cluster_with_many_logs_is_left_alone_until_its_level_is_raised(tmp_path):
    async with AsyncExitStack() as stack:
        place = await stack.enter_async_context(started("localbucket"))
        bucket = await stack.enter_async_context(delayed(place.storage, Distance(put_ms=120)))
        cluster, ending = Cluster(tmp_path, RELEASE, bucket.url), asyncio.Event()
        for member in cluster.members:
            member.argv = [*member.argv, "--pchannels", str(LOGS)]
            stack.push_async_callback(member.kill)
        await asyncio.gather(*map(start, cluster.members))
        await cluster.run("cluster", "mode", "object")
        client = await stack.enter_async_context(connect(cluster.addresses, timeout_s=120))
        wide = await client.create_channel("wide", partitions=LOGS)
        # The logs of a mode have their own bound, so these may be split.
        skewed = await client.create_channel("skewed", partitions=9, mode="object")
        senders = await stack.enter_async_context(asyncio.TaskGroup())
        for partition in map(wide.partition, range(LOGS)):
            senders.create_task(send(partition, 0, 0, ending))
        for partition in map(skewed.partition, range(9)):
            if partition.pchannel == skewed.partition(0).pchannel:
                senders.create_task(send(partition, 60_000, 0.5, ending))

        for member in cluster.members:
            member.argv = member.argv[:-2]
            await cluster.upgrade(member)
        for _ in range(WATCH_S // 20):
            await asyncio.sleep(20)
            assert not await has_split(cluster)

        await cluster.run("cluster", "upgrade")
        async with asyncio.timeout(3 * WATCH_S):
            while not await has_split(cluster):
                await asyncio.sleep(10)
            while "partition off log" not in await cluster.run("status"):
                await asyncio.sleep(2)
        ending.set()
