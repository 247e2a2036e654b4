"""What a leader does between the pause of a split and its decision."""

import asyncio

import pytest
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.streaming import frames
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.node import splitting


async def consume_stream(cluster, leader):
    stream = cluster.client.environment.dialer.endpoint(leader.context.node).consume()
    incarnation = leader.context.incarnation
    await stream.send(
        frames.ConsumeHello(pchannel=leader.name, term=leader.term, incarnation=incarnation)
    )
    assert isinstance(await stream.receive(), frames.ConsumeReady)
    return stream


def test_the_parent_ends_its_streams_and_proofs_before_a_child_can_serve(monkeypatch):
    """Otherwise it could tell a reader that it has seen everything, while the child has more."""

    async def scenario(cluster):
        channel = await cluster.client.create_channel("orders", partitions=2)
        await cluster.grow()
        parent, change_layout = cluster.leaders["p0"], splitting.change_layout
        is_deciding, may_decide = asyncio.Event(), asyncio.Event()

        async def decide_late(records, change):
            if parent.sequencer.fold.is_closed:
                is_deciding.set()
                await may_decide.wait()
            return await change_layout(records, change)

        monkeypatch.setattr(splitting, "change_layout", decide_late)
        stream = await consume_stream(cluster, parent)
        split = asyncio.ensure_future(cluster.split("p0", n1=[channel.vcid]))
        await is_deciding.wait()
        with pytest.raises(Refused) as refused:
            await parent.prove()
        assert refused.value.refusal.kind is ErrorCode.MOVED
        async with asyncio.timeout(1):
            assert isinstance(await stream.receive(), frames.Moved)
        assert await parent.writer.still_owner()
        may_decide.set()
        await split
        assert await cluster.spread() == [1, 1]

    run_cluster(scenario, members=2)
