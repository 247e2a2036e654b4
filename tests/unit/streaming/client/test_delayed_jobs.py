"""Queues deliver a job with ``deliver_after_s`` no earlier than that, and others meanwhile [C1610]."""

import asyncio
import gzip

import pytest
from tests.unit.kafka.service_kit import Record, a_service, pack
from tests.unit.kafka.test_share_fetch import two_members
from tests.unit.streaming.client.test_shared import a_channel, a_town, now, worker
from tests.unit.streaming.client.test_storms import NAMES
from tests.unit.streaming.replicas.kit import served
from tests.unit.streaming.test_key_guards import _Frames
from tests.unit.tools.backup.test_parts import bring_back, serving
from tests.unit.tools.mirror.kit import a_pair

import woodpecker as wp
from woodpecker.streaming import Standalone, frames
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.features import DELAYED_JOBS
from woodpecker.streaming.core.queues import rules
from woodpecker.streaming.core.queues.delays import DELIVER_AFTER
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node.write import produce_stream
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


async def send(channel, payload, delay_s=None, **more):
    async with channel.producer() as producer:
        return await producer.send(payload, deliver_after_s=delay_s, **more)


async def taken(channel, for_s, **options):
    """Acknowledge what comes within a time, and return its payloads."""
    found, until = [], now() + for_s
    async with worker(channel, **options) as jobs:
        while now() < until:
            batch = await jobs.take(1000, timeout_s=until - now())
            assert all(message.delivery_count == 1 for message in batch)
            found += [message.payload for message in batch]
            await jobs.ack(batch)
    return found


@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_every_way_to_send_has_a_delay_that_only_queues_wait_for(partitions):
    async with a_channel(0, partitions) as (_, channel):
        async with channel.producer() as producer:
            await producer.send(b"send", deliver_after_s=20)
            await producer.submit(b"submit", key="k", deliver_after_s=20.5)
            await producer.send_many([wp.Message(b"many", key="k")], deliver_after_s=20)
            await producer.send(bytes(5 << 20), deliver_after_s=20)
            await producer.send(b"now", deliver_after_s=0)
        async with (
            channel.partition(0).producer() as producer,
            producer.transaction() as transaction,
        ):
            await transaction.send(b"one of a transaction", deliver_after_s=20)
            await transaction.send_many([b"another"], deliver_after_s=20)
        assert len([message async for message in channel.consume(end="tail")]) == 7
        assert await taken(channel, 19, max_deliveries=1) == [b"now"]
        assert (await channel.describe_queue("w")).delayed == 6
        assert len(await taken(channel, 3)) == 6


def test_the_blocking_api_has_delays():
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        channel = client.create_channel("jobs")
        with channel.producer() as producer:
            producer.send(b"later", deliver_after_s=3600)
            producer.submit(b"later", deliver_after_s=3600)
            producer.submit(b"now")
        with worker(channel) as jobs:
            assert next(jobs).payload == b"now"
        assert channel.describe_queue("w").delayed == 2


@on_virtual_time
async def test_what_cannot_be_delayed_is_refused_by_name():
    async with a_channel() as (client, channel):
        for wrong in (-1, float("nan"), 367 * 86_400, "5", True):
            with pytest.raises(wp.InvalidRequest, match="deliver_after_s"):
                await send(channel, b"x", wrong)
        with pytest.raises(wp.InvalidRequest, match="deliver_after_s"):
            await send(channel, b"x", properties={DELIVER_AFTER: b"soon"})
        with pytest.raises(wp.InvalidRequest, match=r"ephemeral.*deliver_after_s"):
            await send(channel, b"x", 5, ephemeral=True)
        with pytest.raises(wp.InvalidRequest, match=r"broadcast.*deliver_after_s"):
            await client.broadcast(["jobs"], b"x", properties={DELIVER_AFTER: b"5"})
        assert (await channel.count()).messages == 0


@pytest.mark.parametrize("old", ["level", "server"])
@on_virtual_time
async def test_a_service_that_would_ignore_the_delay_gets_only_the_other_messages(old, monkeypatch):
    async with wp.connect("memory://", runtime=(runtime := VirtualRuntime())) as store:
        if old == "level":
            records = StreamRecords(store.environment.catalog.store, runtime)
            await records.put(FEATURES, Features(level=DELAYED_JOBS - 1), expect=None)
        else:
            ready = frames.ProduceReady
            older = _Frames(lambda **fields: ready(**fields | {"knows_delays": False}))
            monkeypatch.setattr(produce_stream, "frames", older)
        async with served(store) as db:
            channel = await db.client.create_channel("jobs")
            async with channel.producer() as producer:
                sent = [producer.submit(b"%d" % n, deliver_after_s=n % 2) for n in range(3)]
                with pytest.raises(wp.InvalidRequest, match="deliver_after_s needs feature level"):
                    await sent[1]
            assert await taken(channel, 5) == [b"0", b"2"]


@on_virtual_time
async def test_delayed_jobs_have_their_own_limit_and_leave_room_for_due_ones(monkeypatch):
    monkeypatch.setattr(rules, "QUEUE_UNFINISHED", 150)
    monkeypatch.setattr(rules, "LOG_DELAYED", 1000)
    async with a_channel() as (_, channel):
        async with channel.producer() as producer:
            await producer.send_many([b"later"] * 1000, deliver_after_s=100)
        await send(channel, b"now")
        assert await taken(channel, 1) == [b"now"]
        with pytest.raises(wp.InvalidRequest, match="limit of 1,000 delayed jobs"):
            await send(channel, b"one more", 100)
        assert await taken(channel, 120) == [b"later"] * 1000
        await send(channel, b"one more", 100)


@pytest.mark.parametrize("ordered", [None, "key"])
@on_virtual_time
async def test_delays_and_the_order_of_keys_survive_new_leaders(ordered):
    async def replace_leaders():
        for name in NAMES:
            await town.stop(name)
            await town.start(name)

    async with a_town() as (town, client):
        channel, started = await client.create_channel("jobs"), now()
        for payload, delay_s in ((b"a1", 200), (b"a2", None), (b"a3", 400), (b"b1", None)):
            await send(channel, payload, delay_s, key=payload[:1])
        assert await taken(channel, 5, ordered=ordered) == ([b"b1"] if ordered else [b"a2", b"b1"])
        await replace_leaders()
        assert await taken(channel, started + 199 - now()) == []
        assert await taken(channel, 10) == ([b"a1", b"a2"] if ordered else [b"a1"])
        await replace_leaders()
        assert await taken(channel, started + 399 - now()) == []
        assert await taken(channel, 10) == [b"a3"]


@pytest.mark.parametrize("is_read", [False, True])
@on_virtual_time
async def test_a_restored_channel_keeps_its_delays(is_read):
    async with serving() as (here, service):
        channel, started = await service.native.create_channel("jobs"), now()
        await send(channel, b"now")
        if not is_read:
            assert await taken(channel, 1) == [b"now"]
        await send(channel, b"later", 300)
        if is_read:
            assert await taken(channel, 1) == [b"now"]
        await here.back_up()
        await bring_back(here, service, "jobs=copy")
        copy = await service.native.open_channel("copy")
        assert await taken(copy, started + 299 - now()) == []
        assert await taken(copy, 10) == [b"later"]


@on_virtual_time
async def test_a_promoted_mirror_keeps_the_delay():
    async with a_pair() as pair:
        started = now()
        await send(await pair.source.native.open_channel("t"), b"later", 300)
        await pair.copy()
        await pair.promote()
        copy, copied = await pair.target.native.open_channel("t"), now()
        assert await taken(copy, started + 299 - now()) == []
        assert await taken(copy, copied + 301 - now()) == [b"later"]


@on_virtual_time
async def test_a_share_group_waits_for_the_delay():
    async with two_members() as (service, _, a, _):
        await send(await service.native.open_channel("t"), b"later", 5)
        assert [value for value, _ in await a.take()] == [b"0", b"1", b"2", b"3"]
        await asyncio.sleep(4)
        assert await a.take(max_wait_ms=0) == []
        await asyncio.sleep(1.1)
        assert await a.take() == [(b"later", 1)]


@pytest.mark.parametrize("is_compressed", [False, True])
@on_virtual_time
async def test_a_kafka_header_is_a_delay_whatever_the_compression(is_compressed):
    later = Record(0, 1_000, None, b"later", ((DELIVER_AFTER, b"20"),))
    data = pack([later, Record(1, 1_000, None, b"now" * 99)], base_offset=0)
    if is_compressed:
        body = (1).to_bytes(2) + data[23:61] + gzip.compress(data[61:])
        data = (
            data[:8] + (len(body) + 9).to_bytes(4) + data[12:17] + crc32c(body).to_bytes(4) + body
        )
        assert DELIVER_AFTER not in data
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        assert (await service.connect().produce("t", data)).error_code == 0
        assert (await taken(channel, 19), await taken(channel, 2)) == ([b"now" * 99], [b"later"])


@on_virtual_time
async def test_a_condition_is_judged_when_the_job_is_sent():
    async with a_channel() as (_, channel):
        first = await send(channel, b"now", key="k")
        await send(channel, b"later", 10, key="k", unchanged_since=first)
        with pytest.raises(wp.Conflict):
            await send(channel, b"again", 10, key="k", unchanged_since=first)
        assert (await taken(channel, 9), await taken(channel, 2)) == ([b"now"], [b"later"])


@on_virtual_time
async def test_retention_waits_for_a_delayed_job():
    async with a_channel() as (client, _):
        channel = await client.create_channel("brief", retention_age_s=60)
        await send(channel, b"later", 3000)
        await send(channel, b"now")
        assert await taken(channel, 1) == [b"now"]
        await asyncio.sleep(2990)
        assert await taken(channel, 20) == [b"later"]


@on_virtual_time
async def test_neither_a_dead_letter_nor_a_redriven_job_waits_again():
    async with a_channel() as (client, channel):
        await send(channel, b"later", 100)
        async with worker(channel, dead_letters="failed") as jobs:
            await jobs.reject(await anext(jobs))
        assert await taken(await client.open_channel("failed"), 5) == [b"later"]
        await channel.redrive("w")
        assert await taken(channel, 5) == [b"later"]


@pytest.mark.parametrize("jump_s", [-40, 40])
@on_virtual_time
async def test_a_jump_of_the_wall_clock_does_not_end_a_delay_early(jump_s):
    async with (
        wp.connect("memory://", runtime=(runtime := VirtualRuntime())) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        channel = await client.create_channel("jobs")
        await send(channel, b"later", 30)
        runtime.clock_jump_us = jump_s * 1_000_000
        assert await taken(channel, 29) == []
        assert await taken(channel, 45) == [b"later"]
