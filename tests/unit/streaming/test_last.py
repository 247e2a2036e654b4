"""``last`` gives the messages with which a ``consume`` ends, at a cost that ignores the others."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest
from tests.unit.kafka.isolation_kit import a_topic
from tests.unit.kafka.service_kit import batch
from tests.unit.kafka.test_native_isolation import evict
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_whole_batches import ARCHIVING

import woodpecker as wp
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.client.read import backwards
from woodpecker.streaming.node.read import offset_reader
from woodpecker.streaming.node.read.channel_reader import ChannelReader
from woodpecker.testing.virtual import on_virtual_time

TURNS = wp.Where(key=b"turn")


async def check(channel, *counts):
    """Compare with a read of everything, and return how many messages that has."""
    sizes = []
    for where in (wp.Where(), TURNS):
        everything = []
        for number in range(channel.partitions):
            part = channel.partition(number)
            end = await part.read_point(stable=True)
            async with part.consume(end=end, where=where) as messages:
                everything += [(m.tick, number, m.id, m.payload) async for m in messages]
        everything.sort(key=lambda one: one[:2])
        for count in counts or range(1, len(everything) + 2):
            found = await channel.last(count, where=where)
            assert [(m.tick, m.partition, m.id, m.payload) for m in found] == everything[-count:]
        sizes.append(len(everything))
    return sizes[0]


async def archived(cluster, channel, *, compacted=False):
    """Wait for the archive, which a log needs only if it has several channels, or compacts."""
    fold = cluster.leaders[channel.pchannel].sequencer.fold
    while True:
        archive, end = fold.archives.of(channel.vcid), fold.offsets[channel.vcid].next
        if (archive.clean_offset if compacted else archive.end_offset) == end:
            return
        await asyncio.sleep(1)


@pytest.fixture
def small_ranges(monkeypatch):
    monkeypatch.setattr(backwards, "FIRST_FILTERED", 1)


@pytest.mark.deep
def test_every_kind_of_native_write_in_memory_in_the_archive_and_after_a_trim(small_ranges):
    async def scenario(cluster):
        channel, _ = await cluster.client.create_channels(["t", "other"])
        assert await channel.last(3) == []
        async with channel.producer() as producer, channel.producer() as other:
            await producer.send(b"first", key="turn")
            async with producer.transaction() as transaction:
                await transaction.send_many([b"t1", wp.Message(b"t2", key="turn")])
                middle = await other.send(b"between")
                await transaction.send(b"t3")
            with suppress(ZeroDivisionError):
                async with producer.transaction() as transaction:
                    await transaction.send(b"aborted", key="turn")
                    await other.send(b"beside")
                    raise ZeroDivisionError
            with pytest.raises(wp.Conflict):
                await producer.send(b"refused", key="turn", unchanged_since=middle)
            await cluster.client.broadcast(["t"], b"barrier", barrier=True)
            await producer.send(b"L" * (3 << 20))
            await producer.send_many([b"a", b"b", b"c"])
            async with producer.transaction() as transaction:
                await transaction.send(b"open")
                assert await check(channel, 1, 3, 4, 5, 8, 10, 12) == 11
        await archived(cluster, channel)
        assert await check(channel) == 12
        await channel.trim(middle.after())
        assert await check(channel, 2, 9, 10, 11) == 10
        await channel.trim("latest")
        assert await channel.last(3) == []

    run_cluster(scenario, members=1, **ARCHIVING)


@pytest.mark.parametrize("is_cold", [False, True])
@on_virtual_time
async def test_kafka_s_batches_and_transactions(is_cold, small_ranges):
    async with a_topic() as (_, client, channel, txns):
        await client.produce("t", batch(b"a", b"b", b"c"))
        await txns.write(1, b"committed", b"too")
        await txns.write(2, *[b"aborted"] * 30)
        await txns.commit(1)
        await txns.abort(2)
        await client.produce("t", batch(b"d"))
        await txns.write(3, b"open")
        await client.produce("t", batch(b"behind"))
        if is_cold:
            await evict(txns)
        assert await check(channel) == 6
        await txns.commit(3)
        assert await check(channel) == 8
        await channel.finish()
        assert await check(channel, 1, 2, 9) == 8


@pytest.mark.deep
def test_partitions_are_merged_by_tick_also_after_a_growth_a_split_and_a_kill(small_ranges):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("t", partitions=2)
        await (await cluster.connect()).alter_channel("t", partitions=3)
        assert await channel.last(1) == []
        await cluster.grow()
        for number in (2, 0, 1, 1, 1, 1, 1, 1, 0):
            async with channel.partition(number).producer() as producer:
                await producer.send_many([b"x", b"y"])
        assert await check(channel) == 18
        await cluster.split("p0", n1=[channel.partition(1).vcid])
        await cluster.client.broadcast(["t"], b"barrier", barrier=True)
        cluster.kill("n1")
        assert await check(channel, 1, 4, 7, 20, 30) == 21
        (one,) = await channel.partition(2).last(1)
        assert (one.partition, one.partition_number) == (0, 2)

    run_cluster(scenario)


@pytest.mark.deep
def test_compaction_and_expiry():
    async def scenario(cluster):
        channel = await cluster.client.create_channel("t", compact=True, retention_age_s=300)
        async with channel.producer() as producer:
            await producer.send_many([wp.Message(b"old", key=f"{n}") for n in range(30)])
            await producer.send_many([wp.Message(b"%d" % n, key="turn") for n in range(3_000)])
        await archived(cluster, channel, compacted=True)
        assert await check(channel, 1, 2, 10, 31, 40) == 31
        await asyncio.sleep(400)
        assert await channel.last(1) == []

    run_cluster(scenario, members=1, timeout_s=2_000, **ARCHIVING)


@pytest.mark.deep
def test_the_cost_is_the_same_at_ten_times_the_size(monkeypatch):
    counts = Counter()

    def count(owner, name):
        original = getattr(owner, name)

        def counting(*args, **more):
            counts[name] += 1
            return original(*args, **more)

        monkeypatch.setattr(owner, name, counting)

    count(ChannelReader, "feed")
    count(offset_reader, "delivered")
    count(backwards.Backwards, "read")

    async def cost(cluster, size):
        channel = await cluster.client.create_channel(f"t{size}")
        async with channel.producer() as producer:
            for number in range(size, 0, -1):
                await producer.send(b"x", key="turn" if number == 70 else None)
        counts.clear()
        assert len(await channel.last(20)) == 20
        assert (await channel.last(1, where=TURNS))[0].offset == size - 70
        return dict(counts)

    async def scenario(cluster):
        return await cost(cluster, 330), await cost(cluster, 3_300)

    small, large = run_cluster(scenario, members=1)
    assert small == large
    assert (large["read"], large["feed"]) == (3, 20 + 64 + 256)


@pytest.mark.deep
def test_only_the_end_of_an_archive_is_read():
    async def cost(cluster, size):
        channel = await cluster.client.create_channel(f"t{size}")
        async with channel.producer() as producer:
            for _ in range(size):
                await producer.send_many([b"x" * 10_000] * 10)
        await archived(cluster, channel)
        assert (await channel.last(5))[0].offset == 10 * size - 5
        return cluster.leaders["p0"].slices.read_bytes[channel.vcid]

    async def scenario(cluster):
        await cluster.client.create_channel("other")
        return await cost(cluster, 30), await cost(cluster, 300)

    small, large = run_cluster(scenario, members=1, **ARCHIVING)
    assert 0 < large < 2 * small


@on_virtual_time
async def test_a_trim_between_the_two_requests_leaves_what_is_kept(monkeypatch):
    async with a_topic() as (_, client, channel, _):
        for value in (b"a", b"b", b"c", b"d"):
            await client.produce("t", batch(value))
        (newest,) = await channel.last(1)
        consume = backwards.Backwards._consume

        async def after_a_trim(*args):
            await channel.trim(newest.position)
            return await consume(*args)

        monkeypatch.setattr(backwards.Backwards, "_consume", after_a_trim)
        assert [message.payload for message in await channel.last(3)] == [b"d"]


@on_virtual_time
async def test_bad_numbers_and_a_deleted_channel_are_refused():
    async with a_topic() as (service, _, channel, _):
        assert await channel.last(0) == []
        for count in (-1, 10_001, True, 1.0, "1", None):
            with pytest.raises(InvalidRequest, match="from 0 to 10,000"):
                await channel.last(count)
        await service.native.delete_channel("t")
        await service.native.create_channel("t")
        with pytest.raises(NotFound):
            await channel.last(1)
