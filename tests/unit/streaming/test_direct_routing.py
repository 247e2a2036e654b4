"""After a split, clients, brokers and copiers reach each partition at its new leader."""

import asyncio
from dataclasses import replace

import pytest
from tests.combinations.stateful.kafka_client import EARLIEST, KafkaClient
from tests.combinations.stateful.reference import Row
from tests.unit.kafka import share_kit
from tests.unit.kafka.service_kit import Wire, batch
from tests.unit.streaming import mirror_kit
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.errors import Conflict, Fenced
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests.mirror import CopiedRange, DescribeMirrored


async def a_topic(cluster):
    """Create two partitions in p0, and then start the other members."""
    channel = await cluster.client.create_channel("t", partitions=2)
    await cluster.grow()
    return channel


def connect(cluster, node):
    return Wire(cluster.town.sides[cluster.machines[node].name].server.connect(""), "test")


async def take(reader, count):
    return [await anext(reader) for _ in range(count)]


def payloads(messages):
    return [one.payload for one in messages]


def test_open_producers_and_readers_no_longer_need_the_parents_process():
    async def scenario(cluster):
        part = (await a_topic(cluster)).partition(1)
        async with (
            part.producer("writer") as producer,
            part.consume() as consumer,
            part.subscribe("plain") as plain,
            part.subscribe("jobs", shared=True) as jobs,
        ):
            await producer.send(b"a")
            (_, read, running) = [await anext(one) for one in (consumer, plain, jobs)]
            async with producer.transaction() as txn:
                await txn.send(b"b")
                await cluster.split("p0", n1=[part.vcid])
                cluster.kill("n0")
                await txn.send(b"c")
            assert payloads(await take(consumer, 2)) == [b"b", b"c"]
            for subscription, first in ((plain, read), (jobs, running)):
                await subscription.ack(first)
                later = await take(subscription, 2)
                assert payloads(later) == [b"b", b"c"]
                await subscription.ack(later[0])
            async with part.producer("writer"):
                with pytest.raises(Fenced):
                    await producer.send(b"late")
        assert [(await part.lag(name)).messages for name in ("plain", "jobs")] == [1, 1]
        assert list(cluster.leaders) == [part.pchannel]

    run_cluster(scenario, members=2)


def test_an_earlier_handle_trims_a_partition_that_was_split_off():
    async def scenario(cluster):
        part = (await a_topic(cluster)).partition(1)
        async with part.producer() as producer:
            await producer.send(b"a")
            second = await producer.send(b"b")
        await cluster.split("p0", n1=[part.vcid])
        await part.trim(before=second)
        assert payloads([one async for one in part.consume(end="tail")]) == [b"b"]

    run_cluster(scenario, members=2)


def test_a_broker_serves_a_partition_that_it_has_just_refused_under_a_higher_epoch():
    async def scenario(cluster):
        channel = await a_topic(cluster)
        parent, child = connect(cluster, "n0"), connect(cluster, "n1")

        async def described():
            return (await parent.ask(MetadataRequest(topics=None))).topics[0].partitions

        before = await described()
        assert (await parent.produce("t", batch(b"a"), 1)).base_offset == 0
        refused = await child.produce("t", batch(b"x"), 1)
        await cluster.split("p0", n1=[channel.partition(1).vcid])
        assert (await child.produce("t", batch(b"b"), 1)).base_offset == 1
        for answer in (refused, await parent.produce("t", batch(b"x"), 1)):
            assert answer.error_code == Error.NOT_LEADER_OR_FOLLOWER
        after = await described()
        assert [one.leader_id for one in after] == [0, 1]
        assert before[1].leader_epoch < after[1].leader_epoch
        assert (await child.offset("t", -1, 1)).leader_epoch == after[1].leader_epoch
        kafka = KafkaClient(cluster, "t")
        assert [row.value for row in await kafka.read(1, 0)] == [b"a", b"b"]
        assert await kafka.delete_records(1, 1) == await kafka.list_offset(1, EARLIEST) == 1

    run_cluster(scenario, members=2)


def test_a_share_group_is_created_and_reset_in_a_partition_that_was_split_off():
    async def scenario(cluster):
        channel = await a_topic(cluster)
        await cluster.split("p0", n1=[channel.vcid])
        parent, child = connect(cluster, "n0"), connect(cluster, "n1")
        await child.produce("t", batch(b"a", b"b"))
        assert await share_kit.reset(parent, 1) == Error.NONE
        sharer = await share_kit.Sharer(child, coordinator=parent).heartbeat()
        await asyncio.sleep(1)
        await sharer.heartbeat()
        sharer.assigned = {topic: [0] for topic in sharer.assigned}
        assert await sharer.take() == [(b"b", 1)]
        assert await share_kit.progress(parent) == [(1, 1), (0, 0)]

    run_cluster(scenario, members=2)


def test_a_mirror_is_copied_through_a_split_and_then_promoted():
    async def scenario(cluster):
        copier = await mirror_kit.Copier(cluster.client, "t").create(partitions=3)
        await cluster.grow()
        parts, end = await copier.parts(), 0
        splitting = asyncio.create_task(cluster.split("p0", n1=[parts[0].vcid], n2=[parts[2].vcid]))
        while not splitting.done():
            batches = [mirror_kit.batch(end, "x")]
            copied = CopiedRange(vcid=0, expected_end=end, end=end + 1, batches=batches)
            ranges = [(one, replace(copied, vcid=one.vcid)) for one in parts]
            states = await copier.mirrors.append(ranges)
            end += 1
            assert [(one.vcid, one.end) for one in states] == [(one.vcid, end) for one in parts]
        await splitting
        outdated = DescribeMirrored(pchannel="p0", vcids=[one.vcid for one in parts])
        with pytest.raises(Refused) as refused:
            await cluster.client.environment.dialer.endpoint("n0").call(outdated)
        assert refused.value.refusal.kind is ErrorCode.MOVED
        assert await copier.commit("g", end) == end
        with pytest.raises(Conflict):
            await copier.promote([end, end, end + 1])
        assert all(one.is_mirrored for one in await copier.mirrors.describe(parts))
        await copier.promote([end] * 3)
        await copier.revert()
        await copier.promote([end] * 3)
        kafka = KafkaClient(cluster, "t")
        for index in range(3):
            assert await kafka.produce(index, [Row(index, end, b"k", b"new")]) == end
            assert [row.offset for row in await kafka.read(index, 0)] == list(range(end + 1))

    run_cluster(scenario)
