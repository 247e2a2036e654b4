"""Kafka's writes count against conditions, and its consumers see no trace of a refused write."""

import pytest
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.txn_kit import HEAD, a_cluster, a_producer
from tests.unit.streaming.test_conditions import bookmark, cause_of, outcomes, stored

from woodpecker.streaming.client.client import StreamingClient
from woodpecker.testing.virtual import on_virtual_time

TOPIC = "a"


@on_virtual_time
async def test_a_batch_counts_for_every_key_and_offsets_stay_dense():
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
                await cause_of(producer.send(b"", key="z", unchanged_since=k1.position))
                == k2.position
            )
            await producer.send(b"last", key="z", unchanged_since=k2.position)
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
