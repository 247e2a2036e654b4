"""A partition's messages are counted by its offsets, without reading them."""

import asyncio
from contextlib import suppress

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.combinations.stateful.reference import Row
from tests.unit.streaming import mirror_kit
from tests.unit.streaming.node.archive_kit import archive_reads
from tests.unit.streaming.node.kit import VCID, P
from tests.unit.streaming.node.test_archive_compaction import Topic, a_topic
from tests.unit.streaming.replicas.kit import database, send
from tests.unit.streaming.split_kit import run_cluster

from woodpecker.streaming.client.read_points import read_points
from woodpecker.streaming.node.read.channel_reader import ChannelReader
from woodpecker.streaming.requests import GetReadPoint
from woodpecker.testing.virtual import on_virtual_time


def figures(counts):
    return counts.messages, counts.offsets, counts.recent


async def counts_of(topic):
    request = GetReadPoint(pchannel=P, vcid=VCID, with_counts=True)
    return figures((await topic.member.endpoint.call(request)).counts)


async def counts_in(client, name):
    partitions = (await client.open_channel(name))._layout.partitions
    points = await read_points(client.environment, partitions, with_counts=True)
    return [figures(point.counts) for point in points]


@pytest.mark.parametrize("write", [Topic.native, Topic.transaction, Topic.kafka])
@pytest.mark.parametrize("min_age_ms", [0, 3_600_000], ids=["archive", "log"])
@on_virtual_time
async def test_the_last_minute_is_told_apart_and_an_idle_partition_is_not_read(
    write, min_age_ms, monkeypatch
):
    async with a_topic(archive_min_age_ms=min_age_ms) as topic:
        await topic.set_policy(min_dirty_ratio=1.0)
        await write(topic, (b"a", b"1"), (b"b", b"2"), (b"c", b"3"))
        assert await counts_of(topic) == (3, 3, 3)
        await asyncio.sleep(40)
        await write(topic, (b"d", b"4"), (b"e", b"5"))
        await asyncio.sleep(30)
        assert bool(topic.archive.slices) == (not min_age_ms)
        assert await counts_of(topic) == (5, 5, 2)
        await asyncio.sleep(40)
        await topic.change_leader()
        reads = archive_reads(topic.member)
        monkeypatch.setattr(ChannelReader, "next_batches", None)
        assert await counts_of(topic) == (5, 5, 0)
        assert archive_reads(topic.member) == reads


@on_virtual_time
async def test_what_compaction_has_removed_is_not_counted():
    async with a_topic() as topic:
        await topic.set_policy()
        await topic.native((b"a", b"1"), (b"b", b"2"), (b"b", b"3"), (b"b", b"4"))
        assert len(await topic.settled()) == 2
        assert await counts_of(topic) == (2, 4, 4)


@on_virtual_time
async def test_trimmed_and_expired_messages_are_not_counted():
    async with database(1) as db:
        await db.rows.trim((await send(db.rows, "a", "b")).after())
        await send(db.rows, "c")
        assert await counts_in(db.client, "rows") == [(1, 1, 1)]
        await db.client.alter_channel("rows", retention_age_s=100)
        await asyncio.sleep(70)
        await send(db.rows, "", "")
        await asyncio.sleep(35)
        assert await counts_in(db.client, "rows") == [(2, 2, 2)]


@on_virtual_time
async def test_added_partitions_count_only_their_own_messages():
    async with database(1) as db:
        await send(db.rows, "a", "b")
        grown = await db.client.alter_channel("rows", partitions=3)
        await send(grown.partition(0), "c")
        await send(grown.partition(2), "d")
        assert await counts_in(db.client, "rows") == [(3, 3, 3), (0, 0, 0), (1, 1, 1)]


@on_virtual_time
async def test_a_native_transaction_counts_only_once_it_has_committed():
    async with database(1) as db, db.rows.producer() as producer:
        with suppress(ZeroDivisionError):
            async with producer.transaction() as transaction:
                await transaction.send_many([b"a", b"b", b"c"])
                raise ZeroDivisionError
        async with producer.transaction() as transaction:
            await transaction.send_many([b"d", b"e"])
            assert await counts_in(db.client, "rows") == [(0, 0, 0)]
        assert await counts_in(db.client, "rows") == [(2, 2, 2)]


def test_a_mirror_does_not_count_what_its_source_had_removed():
    async def scenario(cluster):
        copier = await mirror_kit.Copier(cluster.client, "t").create()
        await copier.append(0, 1_003, mirror_kit.batch(1_000, "xxx"))
        assert await counts_in(cluster.client, "t") == [(3, 3, 3)]

    run_cluster(scenario, members=1)


def test_markers_and_aborted_messages_count_until_they_are_archived_also_after_a_split():
    async def scenario(cluster):
        channel = await cluster.client.create_channel("t", partitions=2)
        await cluster.grow()
        kafka = KafkaClient(cluster, "t")
        for commit in (True, False):
            await kafka.produce(1, [Row(1, 0, b"k", b"v")] * 2, kafka.transactional_id)
            await kafka.end_transaction(commit=commit)
            await asyncio.sleep(1)
        assert await counts_in(cluster.client, "t") == [(0, 0, 0), (6, 6, 6)]
        await cluster.split("p0", n1=[channel.partition(1).vcid])
        await asyncio.sleep(400)
        assert await counts_in(cluster.client, "t") == [(0, 0, 0), (2, 6, 0)]

    run_cluster(scenario, members=2)
