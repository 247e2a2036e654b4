"""A quota on reading holds for every native reader and the console, on all members together."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.combinations.stateful.cluster import Cluster, without_threads_and_sockets
from tests.combinations.stateful.trial import Setup
from tests.tiers import first_in_ci
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import request
from tests.unit.kafka.test_read_quota import advance
from tests.unit.streaming.test_colon_names import read, service
from tests.unit.streaming.test_quotas import seconds_of

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.codec import records
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota, Rules
from woodpecker.streaming.core.values import Where
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.virtual import on_virtual_time

RATE = 2_000
PAYLOADS = [bytes([number]) * 1_000 for number in range(10)]
BACKLOG_S = 5
NEW = Where(type="new")


async def limit(access, names, rate=RATE):
    await access.change(lambda rules: users.with_quota(rules, names, Quota(read_bytes_s=rate)))
    await asyncio.sleep(3)


async def fill(channel, payloads=PAYLOADS):
    async with channel.producer() as producer:
        for payload in payloads:
            await producer.send(payload, type="old")


@asynccontextmanager
async def backlog(name="db:1"):
    async with service("db*") as (ann, _, access):
        channel = await ann.open_channel(name)
        await fill(channel)
        await limit(access, "db")
        yield channel, access


async def consume(channel):
    assert await read(channel) == PAYLOADS


async def consume_nothing(channel):
    assert [one async for one in channel.consume("earliest", end="tail", where=NEW)] == []


async def subscribe(channel):
    async with channel.subscribe("s", start="earliest") as subscription:
        assert [(await anext(subscription)).payload for _ in PAYLOADS] == PAYLOADS


async def work(channel):
    async with channel.subscribe("q", shared=True, ack_wait_s=1) as jobs:
        for payload in PAYLOADS:
            job = await anext(jobs)
            assert (job.payload, job.delivery_count) == (payload, 1)
            await jobs.ack(job)


async def work_on_the_last(channel):
    async with channel.producer() as producer:
        await producer.send(b"new", type="new")
    async with channel.subscribe("q", shared=True, where=NEW) as jobs:
        assert (await anext(jobs)).payload == b"new"


@pytest.mark.parametrize("reader", [consume, consume_nothing, subscribe, work, work_on_the_last])
@on_virtual_time
async def test_every_reader_gets_the_rate_even_if_it_filters(reader):
    async with backlog() as (channel, _):
        assert BACKLOG_S - 1 < await seconds_of(reader(channel)) < BACKLOG_S + 1.5


@on_virtual_time
async def test_a_channel_that_only_looks_like_a_partition_is_not_limited():
    async with backlog("db:5432") as (channel, _):
        assert await seconds_of(consume(channel)) < 1


@on_virtual_time
async def test_both_of_two_quotas_hold_and_a_change_reaches_those_who_wait():
    async with backlog() as (channel, access):
        await limit(access, "d*", RATE // 2)
        assert 2 * BACKLOG_S - 1.5 < await seconds_of(consume(channel)) < 2 * BACKLOG_S
        await limit(access, "d*", 1)
        reading = asyncio.ensure_future(consume(channel))
        await asyncio.sleep(5)
        assert not reading.done()
        await limit(access, "d*", 0)
        await asyncio.wait_for(reading, BACKLOG_S)


@on_virtual_time
async def test_a_consumer_at_the_tail_is_limited_and_misses_nothing():
    async with backlog() as (channel, _), channel.consume("latest") as consumer:

        async def follow():
            async with asyncio.timeout(30):
                assert [(await anext(consumer)).payload for _ in PAYLOADS] == PAYLOADS

        following = asyncio.ensure_future(follow())
        await asyncio.sleep(1)
        await fill(channel)
        assert BACKLOG_S - 1 < await seconds_of(following) < BACKLOG_S


def test_older_versions_refuse_only_the_rules_that_they_would_damage():
    for quota, number in (Quota(bytes_s=1), 1), (Quota(read_bytes_s=1), 3), (Quota(modes=()), 4):
        assert b'"format":%d' % number in records.encode(Rules(quotas={"a": quota}), nonce="")


@pytest.mark.deep
def test_members_share_the_rate_of_an_archived_backlog_and_the_console_obeys_it():
    setup = Setup(members=2, logs=2, tail_bytes=2_000, eager_archive=True)

    async def run():
        cluster = Cluster(setup, "limited")
        await cluster.start()
        town = cluster.town
        async with await cluster.connect() as client:
            # A log with a single channel is not archived.
            await client.create_channel("neighbour", partitions=2)
            channel = await client.create_channel("t", partitions=2)
            for number in range(2):
                await fill(channel.partition(number), 2 * PAYLOADS)
            await limit(AccessRecords(StreamRecords(town.records, town.runtime), town.runtime), "t")
            await asyncio.sleep(6)
            holders = [
                (machine.name, leader)
                for machine, leader in town.leaders()
                if leader.sequencer.fold.archives
            ]
            assert len({name for name, _ in holders}) == 2
            # Each member may use the whole rate until it has heard of the other.
            assert 4 * BACKLOG_S - 3.5 < await seconds_of(read(channel)) < 4 * BACKLOG_S + 1
            await asyncio.sleep(3)
            assert await seconds_of(read(channel.partition(0))) < 2 * BACKLOG_S + 1

            found = await cluster.get("/channels/t/messages", text="absent", partition=0)
            assert (0 < found.searched <= 6, found.is_end) == (True, False)
            assert "the quota 't'" in found.quota_notice
        await cluster.close()
        assert not town.failures

    with simulated_loop() as loop, without_threads_and_sockets(loop):
        loop.run_until_complete(run())


@on_virtual_time
async def test_counting_stops_in_time_although_the_quota_holds_back_the_next_message():
    async with backlog() as (channel, _):
        await fill(channel, [bytes(100 * RATE), b"last"])
        begin_s = asyncio.get_running_loop().time()
        counted = await channel.count(count_for_s=2 * BACKLOG_S)
        assert (counted.messages, counted.is_exact) == (len(PAYLOADS) + 1, False)
        assert asyncio.get_running_loop().time() - begin_s < 3 * BACKLOG_S


def fetch_of(name, offsets):
    asked = request(offsets, wait_ms=500)
    return replace(asked, topics=[replace(asked.topics[0], topic=name)])


async def replay_natively(service, sizes):
    async for message in (await service.native.open_channel("t.old")).consume("earliest"):
        sizes.append(len(message.payload))


async def replay_as_a_queue(service, sizes):
    channel = await service.native.open_channel("t.old")
    async with channel.subscribe("q", shared=True, start="earliest") as jobs:
        async for job in jobs:
            sizes.append(len(job.payload))
            await jobs.ack(job)


async def replay_through_kafka(service, sizes):
    client, offsets = service.connect(), [0] * 24
    while True:
        sizes.append(advance(offsets, await client.ask(fetch_of("t.old", offsets))))


@pytest.mark.deep
@pytest.mark.parametrize(
    "replay", first_in_ci(1, [replay_natively, replay_as_a_queue, replay_through_kafka])
)
@pytest.mark.parametrize(("written_s", "least_share"), [(5, None), (40, 0.4)])
@on_virtual_time
async def test_a_replay_of_24_partitions_gets_as_much_as_one_live_consumer(
    replay, written_s, least_share
):
    """The live consumer needs a quarter of the quota, or twice the quota."""
    rate, seconds, data = 20_000, 20, batch(bytes(930))
    async with a_service() as service:
        producer, live, replayed = service.connect(), service.connect(), []
        await producer.create("t.old", partitions=24)
        await producer.create("t.live")
        for number in range(24 * 20):
            await producer.produce("t.old", data, number % 24)
        await service.set_quota("t.*", read_bytes_s=rate)
        offsets, delays_s, now_s = [0], [], asyncio.get_running_loop().time
        began_s = now_s()

        async def follow():
            while True:
                advance(offsets, await live.ask(fetch_of("t.live", offsets)))
                await asyncio.sleep(0.002)

        tasks = [asyncio.ensure_future(one) for one in (follow(), replay(service, replayed))]
        for number in range(seconds * written_s):
            await asyncio.sleep(began_s + number / written_s - now_s())
            delays_s.append((number - offsets[0]) / written_s)
            await producer.produce("t.live", data)
        assert not any(task.done() for task in tasks)
        await cancel_and_wait(*tasks)
        assert sum(replayed) > 0.4 * rate * seconds
        if least_share is None:
            assert max(delays_s) < 2
        else:
            assert offsets[0] * len(data) > least_share * rate * seconds
