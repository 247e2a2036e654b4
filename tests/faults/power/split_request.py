"""Orders a split of the log that has most of the load's partitions.

``cluster rebalance`` would do nothing if the load happened to be even.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict

from tests.faults.power import channel_load, kafka_load

from woodpecker.streaming.client.connection.calls import ask_coordinator, ask_owner
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.streaming.requests.splits import Portion, SplitLog


async def slots_by_log(client):
    found = defaultdict(set)
    for name in (*channel_load.CHANNELS, *kafka_load.TOPICS):
        channel = await client.open_channel(name)
        for one in map(channel.partition, range(channel.partitions)):
            found[one.pchannel].add(slot_of(one.vcid))
    return found


async def split():
    async with channel_load.connected() as client:
        env, found = client.environment, await slots_by_log(client)
        parent = max(found, key=lambda log: len(found[log]))
        nodes = (await ask_coordinator(env, DescribeCluster(), "describe")).nodes

        def request(entry):
            (other,) = {one.node for one in nodes} - {entry.node}
            portion = Portion(node=other, slots=sorted(found[parent])[::2])
            return SplitLog(pchannel=parent, term=entry.term, portions=[portion])

        await ask_owner(env, parent, request, "split")


if __name__ == "__main__":
    asyncio.run(split())
