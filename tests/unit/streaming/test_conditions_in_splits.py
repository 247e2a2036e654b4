"""Conditions hold across a split, also for a client that knows nothing of it."""

import asyncio
import random

import pytest
from tests.seeds import seeds
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_conditions import bookmark, cause_of, outcomes, payloads
from tests.unit.streaming.test_forwarding import CHILD, old_handles, reconnect, split_twice
from tests.unit.streaming.test_key_guards import check_guarded, key_in, write_if

pytestmark = pytest.mark.deep


def test_a_forwarded_call_gets_the_verdict_of_the_child():
    async def scenario(cluster):
        *_, channel = await old_handles(cluster)
        async with channel.producer() as producer:
            since = await producer.send(b"0", key="a", unchanged_since=await bookmark(channel))
            await split_twice(cluster)
            won, lost = await outcomes(
                *(producer.send(n, key="a", unchanged_since=since) for n in (b"1", b"2"))
            )
            assert lost.position == won
            async with (await cluster.client.open_channel(channel.name)).producer() as direct:
                newest = await direct.send(b"3", key="a", unchanged_since=won)
            assert await cause_of(producer.send(b"4", key="a", unchanged_since=won)) == newest
            await producer.send(b"5", key="a", unchanged_since=newest)
        assert await payloads(channel) == [b"0", b"1", b"3", b"5"]

    run_cluster(scenario)


@pytest.mark.parametrize("seed", seeds(2, fast=1, slow=20))
def test_calls_keep_their_verdicts_through_splits_and_broken_streams(seed):
    async def scenario(cluster):
        *_, channel = await old_handles(cluster)
        rng, expected = random.Random(seed), []

        async def break_streams():
            while not splitting.done():
                await asyncio.sleep(rng.uniform(0, 0.2))
                reconnect(cluster)

        async with channel.producer() as producer:
            since = await bookmark(channel)
            splitting = asyncio.ensure_future(split_twice(cluster))
            breaking = asyncio.ensure_future(break_streams())
            while not breaking.done():
                calls = [(b"%d.%d" % (len(expected), at), key) for at, key in enumerate("aab")]
                a, lost, b = await outcomes(
                    *(producer.send(text, key=key, unchanged_since=since) for text, key in calls)
                )
                assert lost.position == a < b
                expected += calls[0][0], calls[2][0]
                since = b
                await asyncio.sleep(0.01)
        assert await payloads(channel) == expected

    run_cluster(scenario, seed=seed)


def test_partitions_agree_across_a_split_and_keep_their_guards_in_the_next():
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=3)
        await cluster.grow()
        await cluster.split("p0", n1=[channel.partition(1).vcid, channel.partition(2).vcid])
        await write_if(channel)
        await cluster.split(CHILD, n2=[channel.partition(2).vcid])
        cluster.kill("n2")
        await cluster.grow()
        await check_guarded(channel)
        await write_if(channel, key_in(2, 3))

    run_cluster(scenario)
