"""A Fetch passes over offsets that hold no message, and the client's position reaches the end."""

import asyncio
import sys
import time

import confluent_kafka
import kafka
import pytest
from aiokafka import AIOKafkaConsumer, TopicPartition
from tests.unit.kafka.service_kit import a_service, batch
from tests.unit.kafka.test_fetch import fetch, waiting
from tests.unit.kafka.test_fetch_sessions import SessionClient, news

from woodpecker.kafka.backend import fetcher
from woodpecker.kafka.backend.fetcher import Found
from woodpecker.kafka.backend.partition import LedPartition
from woodpecker.kafka.batches import Fetched, StoredBatch
from woodpecker.streaming.codec.kafka_records import CONTROL, read_head
from woodpecker.streaming.node.read import offset_reader
from woodpecker.streaming.node.read.tail import Tail
from woodpecker.testing.virtual import on_virtual_time

GAP = batch(b"gone", b"gone")


@pytest.fixture
def hidden(monkeypatch):
    """Makes every batch ``GAP`` a gap of two offsets, as an abort would."""
    real = offset_reader.has_messages

    def has_messages(serving, meta, **options):
        is_gap = (meta.size_bytes, meta.messages) == (len(GAP), 2)
        return not is_gap and real(serving, meta, **options)

    for module in (fetcher, offset_reader):
        monkeypatch.setattr(module, "has_messages", has_messages)
    # Like those of a channel with transactions, all batches need a closer look.
    monkeypatch.setattr(fetcher.BatchFetcher, "_plain_from", lambda *_, **__: sys.maxsize)


def shape(partition):
    """The base offset of each batch in a response, with "marker" for a control batch."""
    data, found = memoryview(b"".join(partition.records)), []
    while data:
        head = read_head(data)
        is_marker = head.attributes & CONTROL
        assert not is_marker or (head.leader_epoch, head.producer_id) == (-1, -1)
        found.append(("marker", head.base_offset) if is_marker else head.base_offset)
        data = data[head.size :]
    return found


@pytest.mark.parametrize("is_in_memory", [True, False])
@on_virtual_time
async def test_a_fetch_gets_the_next_batch_or_a_marker(hidden, monkeypatch, is_in_memory):
    if not is_in_memory:
        monkeypatch.setattr(Tail, "from_offset", lambda *_: iter(()))
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for data in (batch(b"a"), GAP, batch(b"b"), GAP, GAP):
            await client.produce("t", data)
        found = [shape((await fetch(client, [offset]))[0]) for offset in range(9)]
        end = ("marker", 7)
        assert found == [[0, 3, end], *[[3, end]] * 3, *[[end]] * 4, []]
        assert shape((await fetch(client, [1], partition_max_bytes=1))[0]) == [3]


@on_virtual_time
async def test_a_gap_ends_the_wait_of_a_fetch_and_is_news_in_a_session(hidden):
    async with a_service() as service:
        client, admin = service.connect(), service.connect()
        await client.create("t")
        task = await waiting(client, [0])
        await admin.produce("t", GAP)
        assert shape((await task)[0]) == [("marker", 1)]
        session = SessionClient(client)
        await session.fetch([2])
        assert await session.fetch() == []
        await admin.produce("t", GAP)
        assert [shape(one) for one in await session.fetch()] == [[("marker", 3)]]
        assert news(await session.fetch([4])) == [(0, 4, False)]
        assert await session.fetch() == []


# ---------------------------------------------------------------------------------- real clients

END = 10


@pytest.fixture
async def gapped(address, listening, monkeypatch):
    """The address of a topic whose only messages are at 0 and 4. A Fetch skips at most 3 offsets."""

    async def fetch_one(self, offset, *_, **__):
        found = Found(next=offset, end=END, max_bytes=1 << 20)
        if offset in (0, 4):
            found.add(StoredBatch(base_offset=offset, leader_epoch=1, count=1, data=batch(b"v")))
        else:
            found.skip_to(min(offset + 3, END))
        if found.is_in_gap:
            found.end_gap()
        return Fetched(batches=found.batches, start=0, end=END)

    monkeypatch.setattr(LedPartition, "fetch", fetch_one)
    monkeypatch.setattr(LedPartition, "end", END)
    await listening.context.topics.create("t", 1, {})
    return address


def with_librdkafka(address, isolation):
    options = {"isolation.level": isolation, "check.crcs": True, "enable.partition.eof": True}
    options |= {"fetch.wait.max.ms": 10, "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": "g"} | options)
    consumer.assign([confluent_kafka.TopicPartition("t", 0, 0)])
    offsets = []
    while not (message := consumer.poll(20)).error():
        offsets.append(message.offset())
    consumer.close()
    assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF
    return offsets, message.offset()


def with_kafka_python(address, isolation):
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=address, isolation_level=isolation, fetch_max_wait_ms=10
    )
    place, offsets, until = kafka.TopicPartition("t", 0), [], time.monotonic() + 20
    consumer.assign([place])
    consumer.seek(place, 0)
    while consumer.position(place) < END and time.monotonic() < until:
        offsets += [one.offset for one in consumer.poll(20).get(place, ())]
    position = consumer.position(place)
    consumer.close()
    return offsets, position


async def with_aiokafka(address, isolation):
    place, offsets = TopicPartition("t", 0), []
    consumer = AIOKafkaConsumer(
        bootstrap_servers=address, isolation_level=isolation, fetch_max_wait_ms=10
    )
    async with consumer, asyncio.timeout(20):
        consumer.assign([place])
        consumer.seek(place, 0)
        while await consumer.position(place) < END:
            offsets += [
                one.offset for one in (await consumer.getmany(timeout_ms=20)).get(place, ())
            ]
        return offsets, await consumer.position(place)


@pytest.mark.integration
@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
async def test_real_clients_reach_the_end_and_see_no_marker(gapped, isolation):
    wanted = [0, 4], END
    assert await asyncio.to_thread(with_librdkafka, gapped, isolation) == wanted
    assert await asyncio.to_thread(with_kafka_python, gapped, isolation) == wanted
    assert await with_aiokafka(gapped, isolation) == wanted
