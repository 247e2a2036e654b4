"""A read point of many partitions takes one request for each member, and misses no write [C30]."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.node.kit import VCID, P
from tests.unit.streaming.node.test_journal_proofs import a_leader
from tests.unit.streaming.replicas.kit import database
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import NotFound, Unavailable
from woodpecker.streaming.client.read_points import read_points
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.node import read_points as serving
from woodpecker.streaming.node.read.consume_stream import ConsumeStream
from woodpecker.streaming.requests import GetReadPoint, GetReadPoints, Locate, Move
from woodpecker.streaming.requests.base import DECLARED
from woodpecker.streaming.transport import services
from woodpecker.testing.virtual import on_virtual_time


@pytest.fixture
def asked(monkeypatch):
    """Counts by their type the requests that a read point may need."""
    counts, answer = Counter(), services.Services.answer

    async def counting(self, request):
        if isinstance(request, GetReadPoint | GetReadPoints | Locate):
            counts[type(request)] += 1
        return await answer(self, request)

    monkeypatch.setattr(services.Services, "answer", counting)
    return counts


@asynccontextmanager
async def replica_of(channel):
    seen = []
    async with channel.replica(seen.extend) as replica:
        yield replica, seen


@asynccontextmanager
async def consumer_of(channel):
    seen = []

    async def follow():
        async for message in consumer:
            await asyncio.sleep(0.01)
            seen.append(message)

    async with channel.consume() as consumer:
        following = asyncio.create_task(follow())
        try:
            yield consumer, seen
        finally:
            await cancel_and_wait(following)


async def write(channel, *numbers):
    for number in numbers:
        async with channel.partition(number).producer() as producer:
            await producer.send(b"x")


async def on_three_members(cluster):
    channel = await cluster.client.create_channel("t", partitions=6)
    await cluster.grow()
    vcids = [channel.partition(number).vcid for number in range(6)]
    await cluster.split("p0", n1=vcids[2:4], n2=vcids[4:])
    return channel


READERS = pytest.mark.parametrize("reader_of", [replica_of, consumer_of])


@READERS
@pytest.mark.parametrize(("partitions", "requests"), [(8, 1), (257, 2)])
@on_virtual_time
async def test_catch_up_takes_one_request_and_one_proof(
    reader_of, partitions, requests, asked, monkeypatch
):
    proofs, prove = [], serving.prove_read_point
    monkeypatch.setattr(serving, "prove_read_point", lambda one: proofs.append(one) or prove(one))
    async with database(partitions) as db, reader_of(db.rows) as (reader, seen):
        await reader.catch_up()
        await write(db.rows, 0, partitions - 1)
        asked.clear()
        proofs.clear()
        await reader.catch_up()
        assert (len(seen), asked, len(proofs)) == (2, {GetReadPoints: requests}, requests)


@on_virtual_time
async def test_a_subscription_asks_for_the_progress_of_all_idle_partitions_at_once(monkeypatch):
    frames, tell = [], ConsumeStream._tell
    async with database(8) as db, db.rows.subscribe("s") as subscription:
        reading = asyncio.ensure_future(anext(subscription))
        await subscription.catch_up()
        await write(await db.client.create_channel("neighbour"), 0)
        monkeypatch.setattr(ConsumeStream, "_tell", lambda *a: frames.append(1) or tell(*a))
        await subscription.catch_up()
        assert 1 <= len(frames) <= 2
        await cancel_and_wait(reading)


@READERS
def test_it_follows_splits_moves_and_failovers(reader_of, asked):
    async def scenario(cluster):
        channel = await on_three_members(cluster)
        async with reader_of(channel) as (reader, seen):

            async def requests_after_writes():
                await write(channel, *range(6))
                asked.clear()
                await reader.catch_up()
                return asked[GetReadPoints], asked[GetReadPoint]

            assert (await requests_after_writes(), len(seen)) == ((3, 0), 6)
            await cluster.ask(Move(pchannel=channel.partition(2).pchannel, node="n2"))
            await cluster.settle()
            assert (await requests_after_writes(), len(seen)) == ((2, 0), 12)
            await write(channel, 5)
            cluster.kill("n2")
            await reader.catch_up()
            assert len(seen) == 13

    run_cluster(scenario)


def test_a_client_that_knows_no_split_gets_the_points_of_the_children(monkeypatch):
    async def scenario(cluster):
        channel = await on_three_members(cluster)
        await write(channel, *range(6))
        env, partitions = cluster.client.environment, channel._layout.partitions
        ends = [point.position.seq for point in await read_points(env, partitions)]
        monkeypatch.setattr(env.routing, "holder", lambda *_: "p0")
        assert [point.position.seq for point in await read_points(env, partitions)] == ends

    run_cluster(scenario)


@on_virtual_time
async def test_a_replaced_leader_gives_no_point():
    async with a_leader() as (cluster, old):
        request = GetReadPoints(partitions=[GetReadPoint(pchannel=P, vcid=VCID)])
        assert [*(await old.endpoint.call(request)).points] == [VCID]
        await cluster.assign(await cluster.node("n2"))
        assert old.leader.refusal is None, "it has not noticed"
        assert not (await old.endpoint.call(request)).points


@on_virtual_time
async def test_too_many_partitions_are_refused():
    async with a_leader() as (_, member):
        with pytest.raises(Refused, match="ask for 256 at a time") as refused:
            await member.endpoint.call(
                GetReadPoints(partitions=[GetReadPoint(pchannel=P, vcid=VCID)] * 257)
            )
        assert refused.value.refusal.kind is ErrorCode.INVALID


@READERS
def test_it_covers_partitions_whose_announcement_is_late(reader_of, monkeypatch):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("t", partitions=2)
        deaf = await cluster.connect()
        async with reader_of(await deaf.open_channel("t")) as (reader, seen):
            await reader.catch_up()
            monkeypatch.setattr(deaf.environment.routing, "on_growth", lambda _: None)
            await cluster.client.alter_channel("t", partitions=3)
            await write(channel, 2)
            await reader.catch_up()
            assert len(seen) == 1

    run_cluster(scenario, members=1)


@READERS
@on_virtual_time
async def test_a_member_that_lacks_the_request_is_asked_for_each_partition(
    reader_of, asked, monkeypatch
):
    monkeypatch.delitem(DECLARED, GetReadPoints)
    async with database(3) as db, reader_of(db.rows) as (reader, seen):
        await write(db.rows, 0, 1, 2)
        asked.clear()
        await reader.catch_up()
        assert (len(seen), asked[GetReadPoint]) == (3, 3)


@on_virtual_time
async def test_a_deleted_channel_is_reported():
    async with database(3) as db:
        await db.client.delete_channel("rows")
        with pytest.raises(NotFound, match="read point of channel 'rows"):
            await read_points(db.client.environment, db.rows._layout.partitions)


@on_virtual_time
async def test_both_ways_of_asking_share_one_timeout(monkeypatch):
    async with database(3) as db:
        env = db.client.environment
        monkeypatch.setattr(serving, "prove_read_point", lambda _: asyncio.Event().wait())
        began_ms = env.runtime.monotonic_ms()
        with pytest.raises(Unavailable, match="not done within"):
            await read_points(env, db.rows._layout.partitions)
        assert env.runtime.monotonic_ms() - began_ms == pytest.approx(env.timeout_ms, abs=1)
