"""What a worker is told while its leader cannot write."""

import asyncio

from tests.unit.streaming.client.test_shared import a_town, drain, fill, worker
from tests.unit.streaming.node.kit import Cluster

from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_an_acknowledgement_is_confirmed_only_when_the_full_disk_has_room_again(monkeypatch):
    sites, make_site = [], Cluster.site

    def site(cluster):
        sites.append(make_site(cluster))
        return sites[-1]

    monkeypatch.setattr(Cluster, "site", site)
    async with a_town() as (_, client):
        channel = await client.create_channel("jobs")
        await fill(channel, 1)
        async with worker(channel) as jobs:
            job = await anext(jobs)
            for one in sites:
                one.disk.is_full = True
            await jobs.ack(job)
            flushing = asyncio.create_task(jobs.flush())
            await asyncio.sleep(5)
            assert not flushing.done()
            for one in sites:
                one.disk.is_full = False
            await flushing
        assert await drain(channel) == {}
