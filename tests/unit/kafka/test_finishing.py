"""Kafka's producers are refused by a finished topic, but their open transactions end [C1801]."""

import asyncio
from contextlib import nullcontext

import pytest
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.txn_kit import HEAD, LOG_OF, a_cluster, a_producer
from tests.unit.streaming.replicas.kit import send
from tests.unit.streaming.test_finishing import all_readers, check_finished
from tests.unit.tools.mirror.kit import a_pair

import woodpecker as wp
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror import promotion


def native(cluster):
    return StreamingClient(cluster.network.dialer("native"), [HEAD], runtime=cluster.runtime)


@pytest.mark.parametrize("commit", [True, False])
@on_virtual_time
async def test_readers_end_only_with_the_outcome_of_an_open_transaction(commit):
    async with a_cluster() as cluster, native(cluster) as client:
        kafka, channel = await a_producer(cluster), await client.open_channel("a")
        await kafka.add("a", "b")
        assert not await kafka.send("a", b"undecided")
        assert not await kafka.send("b", b"elsewhere")
        behind = await send(channel, "behind")
        with pytest.raises(wp.Conflict, match="a transaction"):
            await channel.finish(unchanged_since=behind)
        await channel.finish()
        assert await kafka.send("a", b"late") == Error.POLICY_VIOLATION
        waiting = all_readers(channel)
        await asyncio.sleep(10)
        assert not waiting.done()
        assert not await kafka.end(commit=commit)
        texts = ["undecided"] * commit + ["behind"]
        assert await waiting == [texts] * 5
        assert await cluster.committed("b") == [b"elsewhere"] * commit
        await check_finished(channel, texts)


@on_virtual_time
async def test_a_later_transaction_takes_no_offset():
    async with a_cluster() as cluster, native(cluster) as client:
        await (channel := await client.open_channel("a")).finish()
        kafka = await a_producer(cluster)
        await kafka.add("a")
        assert await kafka.send("a", b"late") == Error.POLICY_VIOLATION
        assert not await kafka.end(commit=False)
        await asyncio.sleep(1)
        assert not await kafka.add("b")
        assert (await cluster.fold(LOG_OF["a"])).offsets[channel.vcid].next == 0


@on_virtual_time
async def test_a_mirror_is_finished_by_the_promotion_and_not_by_users():
    async with a_pair() as pair:
        there = await pair.source.native.create_channel("chat")
        await pair.source.connect().produce("chat", batch(b"a"))
        await there.finish()
        await pair.copy()
        here = await pair.target.native.open_channel("chat")
        with pytest.raises(wp.InvalidRequest, match="read-only mirror: finish its source"):
            await here.finish()
        await pair.promote()
        await check_finished(here, ["a"])
        assert not await (await pair.target.native.open_channel("t")).is_finished()


@pytest.mark.parametrize("is_running", [False, True])
@on_virtual_time
async def test_a_forced_promotion_keeps_a_finish_that_the_mirror_has_seen(is_running):
    async with a_pair() as pair:
        there = await pair.source.native.create_channel("chat")
        await pair.source.connect().produce("chat", batch(b"a"))
        async with pair.running() if is_running else nullcontext():
            await there.finish()
            await (asyncio.sleep(60) if is_running else pair.copy())
        pair.brokers.clear()
        await promotion.force(pair.mirrors, await pair.mirrors.topics())
        await check_finished(await pair.target.native.open_channel("chat"), ["a"])
        assert not await (await pair.target.native.open_channel("t")).is_finished()


@on_virtual_time
async def test_a_conflict_with_a_commit_marker_names_the_boundary_that_works():
    async with a_cluster() as cluster, native(cluster) as client:
        kafka, channel = await a_producer(cluster), await client.open_channel("a")
        await kafka.add("a")
        assert not await kafka.send("a", b"last")
        assert not await kafka.end(commit=True)
        await asyncio.sleep(1)
        point = await channel.read_point()
        (last,) = [message async for message in channel.consume(end=point)]
        with pytest.raises(wp.Conflict, match=r"read_point\(\)"):
            await channel.finish(unchanged_since=last.position)
        await channel.finish(unchanged_since=point)
        await check_finished(channel, ["last"])
