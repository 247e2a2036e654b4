"""Creating many channels puts a bounded load on the coordinator."""

import asyncio

from woodpecker.bench.distant.model import run_model
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.records import Life


def test_partitions_count_towards_the_channels_that_are_created_at_once(monkeypatch):
    monkeypatch.setattr("woodpecker.streaming.client.client.PARTITIONS_AT_ONCE", 8)

    async def work(bucket):
        async with bucket.connect() as store, Standalone(store) as inner, inner.connect() as client:
            await client.create_channel("first")
            records = inner._member.coordinator.leadership.channels.catalog.channels.values()
            creating = asyncio.create_task(client.create_channels(list("abcdef"), partitions=4))
            most = 0
            while not creating.done():
                most = max(most, sum(one.state is Life.CREATING for one in records))
                await asyncio.sleep(0.05)
            return len(await creating), most

    created, most = run_model(work)
    assert created == 6
    assert 4 < most <= 8
