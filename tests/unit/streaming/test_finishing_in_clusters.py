"""A finish holds through kills, moves, splits and broken streams [C1800, C1804]."""

import asyncio
import random

import pytest
from tests.seeds import seeds
from tests.unit.streaming.replicas.kit import send
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_conditions import outcomes
from tests.unit.streaming.test_finishing import all_readers, check_finished
from tests.unit.streaming.test_forwarding import (
    GRANDCHILD,
    move,
    old_handles,
    reconnect,
    split_twice,
)

import woodpecker as wp

pytestmark = pytest.mark.deep


def test_the_end_follows_a_split_a_move_and_a_failover():
    async def scenario(cluster):
        _, child, channel = await old_handles(cluster)
        await send(channel, "a", "b")
        await channel.finish()
        await send(child, "c")
        waiting = all_readers(child)
        await split_twice(cluster)
        await child.finish()
        assert await waiting == [["c"]] * 5
        await check_finished(channel, ["a", "b"], "forwarded")
        await move(cluster, GRANDCHILD, "n1")
        await check_finished(channel, ["a", "b"], "moved")
        cluster.kill("n1")
        await cluster.settle()
        await check_finished(await cluster.client.open_channel(channel.name), ["a", "b"], "killed")

    run_cluster(scenario)


def test_a_retry_of_a_stored_write_is_acknowledged_after_the_finish():
    async def scenario(cluster):
        channel, *_ = await old_handles(cluster)
        direct, leader = await cluster.client.open_channel(channel.name), cluster.leaders["p0"]
        async with channel.producer() as producer:
            await producer.send(b"first")
            leader.sequencer.pause(5_000)
            sending = asyncio.ensure_future(producer.send(b"stored"))
            await leader.sequencer.next_write()
            finishing = asyncio.ensure_future(direct.finish())
            while channel.vcid not in leader.sequencer.fold.finished:
                await asyncio.sleep(0.01)
            assert not sending.done()
            reconnect(cluster)
            position = await sending
            await finishing
        assert [one.position async for one in direct.consume()][1:] == [position]

    run_cluster(scenario)


@pytest.mark.parametrize("seed", seeds(1, fast=1, slow=43))
def test_readers_get_exactly_what_was_acknowledged_before_a_finish(seed):
    async def scenario(cluster):
        channel, *_ = await old_handles(cluster)
        rng, acknowledged = random.Random(seed), []

        async def write(name):
            async with channel.producer() as producer:
                for at in range(10_000):
                    texts = [f"{name}.{at}.{part}" for part in range(3)]
                    found = await outcomes(*(producer.send(text.encode()) for text in texts))
                    for text, one in zip(texts, found, strict=True):
                        if not isinstance(one, wp.ChannelFinished):
                            assert isinstance(one, wp.Position), one
                            acknowledged.append((one, text))
                    if isinstance(found[-1], wp.ChannelFinished):
                        return
                    await asyncio.sleep(rng.uniform(0, 0.1))

        async def disturb():
            await asyncio.sleep(rng.uniform(0.98, 1.03))
            reconnect(cluster)
            cluster.kill(cluster.leaders["p0"].context.node)

        async def finish():
            await asyncio.sleep(1)
            await channel.finish()

        reading = all_readers(channel)
        await asyncio.gather(write("a"), write("b"), disturb(), finish())
        texts = [text for _, text in sorted(acknowledged)]
        *ordered, jobs, replicated = await reading
        assert [*ordered, replicated] == [texts] * 4
        assert set(jobs) == set(texts)

    run_cluster(scenario, seed=seed)
