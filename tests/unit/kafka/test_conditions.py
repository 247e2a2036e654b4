"""Kafka's writes count against conditions, and its consumers see no trace of a refused write."""

import asyncio
from itertools import count

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.txn_kit import HEAD, a_cluster, a_producer
from tests.unit.streaming.replicas.test_transacting import node_of, put
from tests.unit.streaming.test_conditions import bookmark, cause_of, outcomes, stored
from tests.unit.streaming.test_key_guards import key_in

import woodpecker as wp
from woodpecker.kafka.backend import batch_keys
from woodpecker.kafka.wire.errors import Error
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.testing.virtual import on_virtual_time

TOPIC = "a"


@on_virtual_time
async def test_a_batch_counts_for_its_keys_and_offsets_stay_dense():
    async with a_service() as service:
        channel = await service.native.create_channel("rows")
        async with channel.producer() as producer:
            since = await bookmark(channel)
            await outcomes(
                *(
                    producer.send(b"%d" % n, key=f"{n // 2}", unchanged_since=since)
                    for n in range(4)
                )
            )
            await cause_of(producer.send(b"lost", key="0", unchanged_since=since))
            await service.connect().produce("rows", batch(b"k1", b"k2"))
            *_, k1, k2 = await stored(channel)
            assert (
                await cause_of(producer.send(b"", key="k", unchanged_since=k1.position))
                == k2.position
            )
            await producer.send(b"last", key="z", unchanged_since=k1.position)
        assert await service.values("rows") == [b"0", b"2", b"k1", b"k2", b"last"]


@pytest.mark.parametrize("commit", [True, False])
@on_virtual_time
async def test_a_position_behind_an_open_transaction_conflicts(commit):
    async with (
        a_cluster() as cluster,
        StreamingClient(
            cluster.network.dialer("native"), [HEAD], runtime=cluster.runtime
        ) as client,
    ):
        kafka, channel = await a_producer(cluster), await client.open_channel(TOPIC)
        async with channel.producer() as producer:
            await kafka.add(TOPIC)
            await kafka.send(TOPIC, b"undecided")
            behind = await producer.send(b"own", key="a")
            assert await cause_of(producer.send(b"", key="a", unchanged_since=behind)) is None
            await kafka.end(commit=commit)
            await cluster.committed(TOPIC)
            if commit:
                assert await cause_of(producer.send(b"", key="a", unchanged_since=behind)) > behind
            await producer.send(
                b"", key="a", unchanged_since=await bookmark(channel) if commit else behind
            )


def keyed(*keys, value=b"0"):
    return pack([Record(at, 1_000, key, value) for at, key in enumerate(keys)], base_offset=0)


@on_virtual_time
async def test_a_record_without_a_key_counts_for_every_key():
    async with a_service() as service:
        channel = await service.native.create_channel("rows")
        async with channel.producer() as producer:
            since = await producer.send(b"", key="a", unchanged_since=await bookmark(channel))
            await service.connect().produce("rows", keyed(b"b", None))
            assert await cause_of(producer.send(b"", key="a", unchanged_since=since)) > since


@on_virtual_time
async def test_a_commit_counts_for_the_keys_of_its_transaction():
    async with (
        a_cluster() as cluster,
        StreamingClient(
            cluster.network.dialer("native"), [HEAD], runtime=cluster.runtime
        ) as client,
    ):
        kafka, channel = await a_producer(cluster), await client.open_channel(TOPIC)
        async with channel.producer() as producer:
            await producer.send(b"", key="a", unchanged_since=await bookmark(channel))
            await kafka.add(TOPIC)
            await kafka.send(TOPIC, b"has the key k")
            behind = await producer.send(b"own", key="a")
            await kafka.end()
            await cluster.committed(TOPIC)
            assert await cause_of(producer.send(b"", key="k", unchanged_since=behind)) > behind
            await producer.send(b"", key="a", unchanged_since=behind)


@pytest.mark.parametrize("records", [1, 5_000])
@on_virtual_time
async def test_a_key_of_another_partition_is_refused(records):
    own, stray = key_in(1, 3), key_in(2, 3)
    async with a_service() as service:
        channel, wire = await service.native.create_channel("rows", partitions=3), service.connect()
        assert not (await wire.produce("rows", keyed(own), 1)).error_code
        async with channel.producer() as producer:
            await producer.send(b"", key=stray, unchanged_since=await bookmark(channel))
        refused = await wire.produce("rows", keyed(*[own] * records, stray), 1)
        assert refused.error_code == Error.INVALID_RECORD
        assert "partitioner=murmur2_random" in refused.error_message
        assert (await wire.produce("rows", keyed(*[own] * records, None), 1)).base_offset == 1


@on_virtual_time
async def test_a_producer_that_has_missed_added_partitions_is_sent_for_their_number():
    moved = key_in(1, 2)
    async with a_service() as service:
        channel, wire = await service.native.create_channel("rows"), service.connect()
        async with channel.producer() as producer:
            await producer.send(b"", key=moved, unchanged_since=await bookmark(channel))
        await service.native.alter_channel("rows", partitions=2)
        errors = [(await wire.produce("rows", keyed(moved), at)).error_code for at in (0, 0, 1)]
        assert errors == [Error.NOT_LEADER_OR_FOLLOWER, Error.INVALID_RECORD, 0]


@on_virtual_time
async def test_conditions_are_refused_if_kafka_has_put_a_key_elsewhere():
    async with a_service() as service:
        channel, wire = await service.native.create_channel("rows", partitions=2), service.connect()
        await wire.produce("rows", keyed(*[key_in(1, 2)] * 2_000, key_in(0, 2)), 1)
        async with channel.producer() as producer:
            with pytest.raises(wp.InvalidRequest, match="murmur2_random"):
                await producer.send(b"", key="a", unchanged_since=await bookmark(channel))
        assert not (await wire.produce("rows", keyed(key_in(0, 2)), 1)).error_code


@on_virtual_time
async def test_the_batches_of_other_channels_stay_unopened(monkeypatch):
    async with a_service() as service:
        channels = [await service.native.create_channel(f"c{number}") for number in range(8)]
        async with channels[0].producer() as producer:
            await producer.send(b"", key="a", unchanged_since=await bookmark(channels[0]))
        monkeypatch.delattr(batch_keys, "OpenBatch")
        beside = [one for one in channels[1:] if one.pchannel == channels[0].pchannel]
        assert not (await service.connect().produce(beside[0].name, keyed(b"a"))).error_code


@pytest.mark.parametrize(("key", "most_runs"), [(b"other", 2), (b"n", 4)])
@on_virtual_time
async def test_a_slow_call_gets_its_turn_beside_a_kafka_producer(key, most_runs):
    async def keep_producing():
        for number in count():
            assert not (await wire.produce("rows", keyed(key, value=b"%d" % number))).error_code
            await asyncio.sleep(0.01)

    async with a_service() as service:
        channel, wire = await service.native.create_channel("rows"), service.connect()
        producing = asyncio.ensure_future(keep_producing())
        async with node_of(channel) as node:
            await node.transact(["n"], lambda: asyncio.sleep(0.1, put("n", -1)))
            await asyncio.sleep(0.1)
        assert producing.cancel()
        assert node.runs <= most_runs
        values = [int(one.payload) for one in await stored(channel)]
        assert values.index(-1) < len(values) - 1
        assert [value for value in values if value >= 0] == list(range(len(values) - 1))
