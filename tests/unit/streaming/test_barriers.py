"""Barriers name their partitions, keep one order, and stay what they are wherever they are stored."""

import asyncio
from functools import partial

import pytest
from tests.combinations.stateful.kafka_client import KafkaClient
from tests.kit.kafka_sim.client import Failed
from tests.unit.streaming.mirror_kit import Copier
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_colon_names import service

import woodpecker as wp
from woodpecker.bench.distant.broadcasts import barrier_costs
from woodpecker.bench.distant.model import run_model
from woodpecker.errors import InvalidRequest, OutcomeUnknown
from woodpecker.kafka.backend.native import batch_of
from woodpecker.kafka.wire import records_api
from woodpecker.streaming.client.broadcasts import is_finished
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.codec.broadcast_origin import origin_in
from woodpecker.streaming.codec.kafka_records import (
    BROADCAST_EPOCH,
    Record,
    pack,
    with_producer_epoch,
)
from woodpecker.streaming.core.broadcast_origin import ORIGIN, BroadcastOrigin
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import Refuse
from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node import unary_requests
from woodpecker.streaming.requests import ResumeBroadcast
from woodpecker.testing.virtual import on_virtual_time


async def read(channel):
    return [one async for one in channel.consume(end="tail")]


async def origins(channel):
    """Return the origins of the broadcasts in each partition."""
    parts = [await read(channel.partition(number)) for number in range(channel.partitions)]
    return [[one.broadcast for one in part if one.broadcast] for part in parts]


@on_virtual_time
async def test_a_barrier_names_the_partitions_of_each_channel():
    async with service("*") as (ann, _, _):
        rows = await ann.create_channel("rows", partitions=3)
        names = ["rows:2", "db:5432", "rows:0", "db"]
        await ann.broadcast(names, b"x", key="k", barrier=True, type="t", properties={"by": "ann"})
        barrier = partial(BroadcastOrigin, id=1, key="k", is_barrier=True)
        of_rows = [barrier(partitions=(0, 2))]
        assert await origins(rows) == [of_rows, [], of_rows]
        assert await origins(await ann.open_channel("db")) == [[barrier(partitions=(0, 1))]] * 2
        (one,) = await read(await ann.open_channel("db:5432"))
        assert one.broadcast == barrier(partitions=(0,))
        assert (one.payload, one.key, one.type) == (b"x", None, "t")
        assert (one.properties, one.pairs) == ({b"by": b"ann"}, ((b"by", b"ann"),))
        wanted = wp.Where(properties={"by": "ann"})
        assert len([one async for one in rows.consume(end="tail", where=wanted)]) == 2


@on_virtual_time
async def test_another_broadcast_names_its_key_if_it_has_one():
    async with service("db") as (ann, _, _):
        await ann.broadcast(["db:1"], b"x", key="k")
        await ann.broadcast(["db:1"], b"x")
        await ann.broadcast(["db:1"], b"x")
        channel = await ann.open_channel("db:1")
        expected = [BroadcastOrigin(id=1, key="k"), BroadcastOrigin(id=2), BroadcastOrigin(id=3)]
        found = [(one.broadcast, one.properties) for one in await read(channel)]
        assert found == [(origin, {}) for origin in expected]
        async with channel.subscribe("jobs", shared=True) as jobs:
            assert (await anext(jobs)).broadcast == expected[0]


@on_virtual_time
async def test_the_positions_of_a_broadcast_know_their_partitions():
    async with service("db*") as (ann, _, _):
        positions = await ann.broadcast(["db:0", "db:1", "db:5432"], b"x")
        numbers = {name: one.partition for name, one in positions.items()}
        assert numbers == {"db:0": 0, "db:1": 1, "db:5432": 0}
        channel = await ann.open_channel("db:1")
        assert len([one async for one in channel.consume(positions["db:1"], end="tail")]) == 1
        with pytest.raises(InvalidRequest):
            await anext(channel.consume(positions["db:5432"]))


@on_virtual_time
async def test_a_forwarded_barrier_is_an_ordinary_message():
    async with service("db") as (ann, _, _):
        await ann.broadcast(["db"], b"x", barrier=True)
        channel = await ann.open_channel("db:0")
        (barrier,) = await read(channel)
        async with channel.producer() as producer:
            await producer.send_many([barrier])
            # An older client, or Kafka's, passes the origin on like any other property.
            await producer.send(b"x", properties=barrier._properties)
        assert [bool(one.broadcast) for one in await read(channel)] == [True, False, False]


def forged(offset):
    return ((ORIGIN, b'{"id":1,"offset":%d,"barrier":true,"partitions":[0,1]}' % offset),)


async def require_no_barrier(channel, count):
    # The server unpacks Kafka's batches for a read with an end, and the client for a replica.
    found, applied = await read(channel), []
    async with asyncio.timeout(10), await channel.replica(applied.extend):
        pass
    for messages in (found, applied):
        assert [one.broadcast for one in messages] == [None] * count
        assert all(b'"barrier":true' in one.properties[ORIGIN] for one in messages)


@pytest.mark.parametrize("count", [1, 300])
def test_a_native_producer_cannot_forge_a_barrier(count):
    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=2)
        sent = [wp.Message(b"x", properties=forged(at)) for at in range(2 * count)]
        async with channel.partition(0).producer() as producer:
            await producer.send_many(sent[:count])
            async with producer.transaction() as transaction:
                await transaction.send_many(sent[count:])
        await require_no_barrier(channel, 2 * count)

    run_cluster(scenario, members=1)


def test_a_kafka_producer_cannot_forge_a_barrier():
    def produce(cluster, batch):
        data = [records_api.ProducePartition(index=0, records=batch)]
        topic = records_api.ProduceTopic(name="rows", partition_data=data)
        request = records_api.ProduceRequest(
            transactional_id=None, acks=-1, timeout_ms=3_000, topic_data=[topic]
        )
        return KafkaClient(cluster, "rows")._ask_leader(
            0, request, lambda found: found.responses[0].partition_responses[0]
        )

    async def scenario(cluster):
        channel = await cluster.client.create_channel("rows", partitions=2)
        batch = pack([Record(0, 1, None, b"x", forged(0))], base_offset=0)
        with pytest.raises(Failed, match="INVALID_REQUEST"):
            await produce(cluster, with_producer_epoch(batch, BROADCAST_EPOCH))
        await produce(cluster, batch)
        await require_no_barrier(channel, 1)

    run_cluster(scenario, members=1)


@on_virtual_time
async def test_a_mirror_of_what_kafkas_clients_get_keeps_the_barrier():
    async with service("db") as (_, admin, _):
        source = await admin.open_channel("db:0")
        await admin.broadcast(["db:0"], b"x", barrier=True, type="t", properties={"by": "ann"})
        (barrier,) = await read(source)
        copier = Copier(admin, "copy")
        await copier.create()
        columns = Messages(payloads=[b"x"], properties=[barrier._properties], types=["t"])
        await copier.append(0, 1, batch_of(columns, offset=0, ticks=[barrier.tick], leader_epoch=0))
        (copy,) = await read(await admin.open_channel("copy"))
        assert (copy.broadcast, copy.properties["by"]) == (barrier.broadcast, b"ann")
        await copier.append(1, 2, pack([Record(0, 1, None, b"x", forged(1))], base_offset=1))
        assert (await read(await admin.open_channel("copy")))[1].broadcast is None


@pytest.mark.parametrize("value", [b"", b"\xff", b"[]", b'{"id":"1","offset":0}', b"[" * 60_000])
def test_a_producers_own_property_of_that_name_is_no_origin(value):
    assert origin_in(((ORIGIN, value),), 0) is None


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"barrier": "no"}, "True or False"),
        ({"remember_s": 5}, "give a key too"),
        ({"key": "k", "remember_s": 0}, "whole seconds"),
        ({"key": "k", "remember_s": 1.5}, "whole seconds"),
        ({"key": "k", "remember_s": 1 << 70}, "whole seconds"),
        ({"properties": {ORIGIN: b"{}"}}, "reserved"),
        ({"properties": {"a": bytes(32 << 10)}}, "32768 bytes in all"),
        ({"properties": {str(name): "" for name in range(1_001)}}, "1001 properties"),
    ],
)
@on_virtual_time
async def test_bad_options_are_refused_before_anything_is_sent(options, text):
    async with service("db") as (ann, _, _):
        with pytest.raises(InvalidRequest, match=text):
            await ann.broadcast(["db"], b"x", **options)
        assert await read(await ann.open_channel("db")) == []


@on_virtual_time
async def test_the_largest_barriers_are_written_at_once():
    async with service("db") as (ann, _, _):
        properties = {f"{name:04}": bytes(28) for name in range(1_000)}
        send = partial(ann.broadcast, ["db:0"], bytes(64 << 10), barrier=True)
        await asyncio.gather(*(send(properties=properties) for _ in range(12)))
        found = await read(await ann.open_channel("db"))
        assert [len(one.properties) for one in found] == [1_000] * 12


@pytest.mark.parametrize("skip", [False, True])
@on_virtual_time
async def test_a_parked_barrier_holds_back_later_ones_and_a_skip_can_be_noticed(monkeypatch, skip):
    async with service("db") as (ann, admin, _):
        channel, judge = await ann.open_channel("db"), unary_requests.judge_broadcast

        def refusing(fold, vcid, body):
            if (vcid, body.id) == (channel.partition(1).vcid, 2):
                return Refuse(refusal=Refusal(kind=ErrorCode.INVALID, message="no"))
            return judge(fold, vcid, body)

        monkeypatch.setattr(unary_requests, "judge_broadcast", refusing)
        first, parked, last = (
            asyncio.ensure_future(admin.broadcast(["db"], b"x", key=key, barrier=True))
            for key in "abc"
        )
        await first
        with pytest.raises(OutcomeUnknown, match="woodpecker broadcast resume b"):
            await parked
        await ann.broadcast(["db:1"], b"no barrier", key="d")
        await asyncio.sleep(5)
        assert [[one.key for one in part] for part in await origins(channel)] == [
            ["a", "b", "c"],
            ["a", "d"],
        ]
        finished = [await is_finished(ann.environment, number) for number in (1, 2, 3)]
        assert finished == [True, False, False]
        monkeypatch.undo()
        await ask_coordinator(admin.environment, ResumeBroadcast(key="b", skip=skip), "resume")
        await last
        await asyncio.sleep(1)
        assert await is_finished(ann.environment, 2)
        keys = "".join(one.key for one in (await origins(channel))[1])
        assert keys == ("adc" if skip else "adbc")


@pytest.mark.deep
def test_barriers_keep_their_order_through_a_split_and_the_death_of_the_coordinator():
    async def scenario(cluster):
        rows = await cluster.client.create_channel("rows", partitions=3)
        await cluster.grow(3)

        async def call():
            for _ in range(10):
                await cluster.client.broadcast(["rows"], b"x", barrier=True)
                await asyncio.sleep(0.3)

        calls = asyncio.gather(*(call() for _ in range(8)))
        await cluster.split("p0", n1=[rows.partition(1).vcid], n2=[rows.partition(2).vcid])
        assert not calls.done()
        cluster.kill("n0")
        await calls
        first, *others = await origins(rows)
        assert len(set(first)) == len(first) == 80 and others == [first, first]

    run_cluster(scenario)


@pytest.mark.deep
def test_compaction_keeps_a_barrier_and_the_row_that_has_its_key():
    async def scenario(cluster):
        rows = await cluster.client.create_channel("rows", compact=True)
        async with rows.producer() as producer:
            await producer.send_many([wp.Message(b"old", key="k")] * 50)
            await producer.send(b"new", key="k")
            await cluster.client.broadcast(["rows"], b"barrier", key="k", barrier=True)
        (before,) = await origins(rows)
        while len(found := await read(rows)) > 2:
            await asyncio.sleep(60)
        assert [(one.payload, one.broadcast) for one in found] == [
            (b"new", None),
            (b"barrier", *before),
        ]

    run_cluster(scenario, members=1, timeout_s=3_600)


@pytest.mark.deep
def test_concurrent_barriers_share_their_writes():
    # The time is virtual, and counts round trips to a bucket whose PUTs take 100 ms.
    costs = run_model(partial(barrier_costs, callers=64, each=10))
    assert costs.barriers_s >= 40 and costs.puts < 5, costs


@on_virtual_time
async def test_a_single_name_is_not_taken_for_a_list_of_letters():
    async with service("*") as (ann, _, _):
        await ann.create_channel("rows")
        assert [*await ann.broadcast("rows", b"x")] == ["rows"]


@on_virtual_time
async def test_the_error_of_apply_says_where_its_list_begins():
    def apply(messages):
        raise KeyError(messages.pop().payload)

    async with service("*") as (ann, _, _):
        rows = await ann.create_channel("rows", partitions=3)
        async with rows.partition(2).producer() as producer:
            position = await producer.send(b"row")
        with pytest.raises(KeyError) as raised:
            await rows.replica(apply)
        [note] = raised.value.__notes__
        assert "in partition 2 at" in note
        assert wp.Position.from_string(note.partition(",")[0].split()[-1]) == position
