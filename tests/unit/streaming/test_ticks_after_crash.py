"""After a leader's crash, ticks run ahead of the clock no further than the manual says."""

from __future__ import annotations

import asyncio

import pytest
from tests.unit.streaming.split_kit import run_cluster

SECOND_US = 1_000_000


@pytest.mark.deep
@pytest.mark.parametrize(
    ("idle_s", "least_s", "most_s"), [(0, 0, 5), (150, 5, 60)], ids=["busy", "idle"]
)
def test_the_lead_is_bounded_and_shrinks_by_one_percent(idle_s, least_s, most_s):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("events")
        runtime = cluster.client.environment.runtime

        async def lead_s(producer):
            return ((await producer.send(b"")).tick - runtime.now_us()) / SECOND_US

        async with channel.producer() as producer:
            assert abs(await lead_s(producer)) < 1

            # A reader of tick signals makes an idle leader reserve ticks further and further ahead.
            async def follow():
                async for _ in channel.consume(ticks=True):
                    pass

            following = asyncio.create_task(follow())
            await asyncio.sleep(idle_s)
            following.cancel()
            cluster.kill("n0")
            await cluster.grow(1)
            first_s = await lead_s(producer)
            assert least_s < first_s <= most_s
            await asyncio.sleep(100)
            assert await lead_s(producer) == pytest.approx(max(0, first_s - 1), abs=0.2)

    run_cluster(scenario, members=1)
