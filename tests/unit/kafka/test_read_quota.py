"""A quota on reading slows Kafka's consumers down, and never refuses, blocks or starves them."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.share_kit import EARLIEST, Sharer, configure, said
from tests.unit.kafka.test_fetch import request
from tests.unit.tools.mirror.kit import a_pair

from woodpecker.kafka.wire import share_fetch_api
from woodpecker.kafka.wire.records_api import FetchTopic
from woodpecker.streaming.codec.kafka_records import read_head
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.samples import _batch_at

RATE, BATCHES = 10_000, 20
BATCH = batch(bytes(1_000))
BACKLOG_S = BATCHES * len(BATCH) / RATE


def now_s():
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def backlog(partitions=1, data=BATCH, batches=BATCHES):
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=partitions)
        for number in range(batches):
            await client.produce("t", data, number % partitions)
        await service.set_quota("t", read_bytes_s=RATE)
        yield service, client


def advance(offsets, response):
    """Move the offsets past a response, and return the size of its records."""
    size = 0
    for one in (one for topic in response.responses for one in topic.partitions):
        assert not one.error_code
        data = b"".join(one.records)
        size += len(data)
        while data:
            length = 12 + int.from_bytes(data[8:12])
            head, data = read_head(data[:length]), data[length:]
            assert head.base_offset == offsets[one.partition_index]
            offsets[one.partition_index] += head.count
    return size


async def replay(connect, partitions=1, *, obeys=False, has_session=False, **options):
    """Read the backlog, and return the offsets after each response, with the response's size."""
    offsets, steps, session = [0] * partitions, [], {"session_epoch": 0} if has_session else {}
    while sum(offsets) < BATCHES:
        response = await connect().ask(request(offsets, **{"wait_ms": 500} | options | session))
        steps.append((advance(offsets, response), list(offsets)))
        if has_session:
            session = {"session_id": response.session_id, "session_epoch": len(steps)}
        await asyncio.sleep(response.throttle_time_ms / 1000 if obeys else 0.01)
    return steps


@pytest.mark.parametrize(
    "options", [{}, {"obeys": True}, {"has_session": True}, {"wait_ms": 0}, {"min_bytes": 1 << 20}]
)
@on_virtual_time
async def test_a_replay_gets_the_rate_in_small_responses_from_all_its_partitions(options):
    async with backlog(partitions=2) as (_, client):
        began_s = now_s()
        steps = await replay(lambda: client, 2, **options)
        # With min_bytes, the last Fetch waits for more.
        assert BACKLOG_S - 0.5 < now_s() - began_s < BACKLOG_S + 0.6
        assert max(size for size, _ in steps) <= 4 * len(BATCH)
        assert max(abs(a - b) for _, (a, b) in steps) <= 2


@on_virtual_time
async def test_many_connections_share_the_rate_equally_and_new_ones_do_not_escape_it():
    async with backlog() as (service, _):
        began_s = now_s()

        async def seconds(connect):
            await replay(connect, wait_ms=2_000)
            return now_s() - began_s

        kept = [lambda client=service.connect(): client for _ in range(2)]  # noqa: B008  one each
        found = await asyncio.gather(*map(seconds, [*kept, service.connect]))
        assert 3 * BACKLOG_S - 1 < min(found) <= max(found) < 3 * BACKLOG_S + 0.3


@on_virtual_time
async def test_a_large_batch_is_delivered_and_its_debt_delays_only_its_own_topic():
    async with backlog(data=batch(bytes(100 * RATE)), batches=2) as (service, client):
        await client.create("free")
        await client.produce("free", BATCH)
        offsets = [0]
        advance(offsets, await client.ask(request(offsets)))
        assert offsets == [1]

        began_s, asked = now_s(), request(offsets, wait_ms=500)
        response = await client.ask(asked)
        (held,) = response.responses[0].partitions
        assert (any(held.records), held.high_watermark, response.throttle_time_ms) == (0, 2, 1_000)
        assert now_s() - began_s < 0.6

        free = FetchTopic(topic="free", partitions=request([0]).topics[0].partitions)
        response = await client.ask(replace(asked, topics=[*asked.topics, free]))
        assert [any(topic.partitions[0].records) for topic in response.responses] == [False, True]
        assert (response.throttle_time_ms, now_s() - began_s < 0.6) == (1, True)

        waiting = asyncio.ensure_future(client.ask(request(offsets, wait_ms=60_000)))
        await asyncio.sleep(1)
        await service.set_quota("t")
        advance(offsets, await asyncio.wait_for(waiting, 3))
        assert offsets == [2]


@on_virtual_time
async def test_a_consumer_that_keeps_up_still_does_beside_replays():
    async with backlog() as (service, client):
        replays = asyncio.gather(*(replay(service.connect, wait_ms=2_000) for _ in range(2)))
        live, offsets = service.connect(), [BATCHES]
        for _ in range(8):
            await client.produce("t", batch(b"news"))
            assert advance(offsets, await live.ask(request(offsets, wait_ms=500)))
            await asyncio.sleep(0.1)
        assert not replays.done()
        await replays


@on_virtual_time
async def test_a_reader_of_small_batches_gets_as_much_as_one_of_large_batches():
    async with backlog(data=batch(bytes(5 * len(BATCH))), batches=BATCHES) as (service, client):
        for _ in range(BATCHES):
            await client.produce("t", BATCH)
        large = asyncio.ensure_future(replay(service.connect, wait_ms=2_000))
        began_s, offsets = now_s(), [BATCHES]
        while offsets[0] < 2 * BATCHES:
            advance(offsets, await client.ask(request(offsets, wait_ms=2_000)))
        assert now_s() - began_s < 2 * BACKLOG_S + 1
        await large


@on_virtual_time
async def test_records_that_wait_for_min_bytes_are_charged_once():
    async with backlog(batches=0) as (service, client):
        await service.set_quota("t", read_bytes_s=10 * RATE)
        waiting = asyncio.ensure_future(
            service.connect().ask(request([0], wait_ms=5_000, min_bytes=8 * len(BATCH)))
        )
        for _ in range(8):
            await client.produce("t", BATCH)
            await asyncio.sleep(0.001)
        response = await waiting
        assert (advance([0], response), response.throttle_time_ms) == (8 * len(BATCH), 0)


@on_virtual_time
async def test_a_share_group_gets_the_rate_with_each_batch_once_and_loses_no_lock():
    """Each batch takes longer than a lock lasts, and has more records than a member asks for."""
    data, taken = batch(*[bytes(3_000)] * 10), []
    async with backlog(data=data, batches=4) as (service, client):
        await configure(client, EARLIEST | {"share.record.lock.duration.ms": "2000"})

        async def work(name):
            member, done = await Sharer(service.connect(), name).heartbeat(), ()
            mode = {"max_records": 2, "share_acquire_mode": share_fetch_api.BATCH_OPTIMIZED}
            while len(taken) < 40:
                got = await member.take(*done, **mode)
                first = len(taken)
                done = [said(first, first + 9, share_fetch_api.ACCEPT)] if got else ()
                taken.extend(count for _, count in got)

        began_s = now_s()
        await asyncio.gather(work("a"), work("b"))
        assert taken == [1] * 40
        assert 8.5 < now_s() - began_s < 11


@pytest.mark.deep
@on_virtual_time
async def test_a_mirror_copies_a_throttled_source_without_warnings():
    async with a_pair() as pair:
        values = [bytes([number]) * 35 * 1_000 for number in range(2)]
        for value in values:
            await pair.there.produce("t", batch(value))
        await pair.source.set_quota("t", read_bytes_s=1_000)
        async with pair.running():
            await asyncio.sleep(80)
        assert (list((await pair.messages("t")).values()), pair.warnings) == (values, [])
        # A sample, which decides about a promotion, must wait too.
        source = pair.link.source
        (partition,) = (await source.topics())["t"].partitions
        for offset in range(2):
            assert (await _batch_at((source, partition), offset, range(0)))[1] == offset + 1
