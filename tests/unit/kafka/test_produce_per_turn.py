"""The batches of one turn of the event loop share the cost of a write, and keep their own results."""

import asyncio
import struct
from collections import Counter

import pytest
from tests.unit.kafka.service_kit import a_service, batch, produce_request

from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest
from woodpecker.log.write.segment_chain import SegmentChain
from woodpecker.streaming.codec.kafka_compression import crc32c
from woodpecker.streaming.node import questions
from woodpecker.streaming.node.read.tail import Tail
from woodpecker.streaming.node.sequencer import Sequencer
from woodpecker.testing.virtual import on_virtual_time


def count_calls(monkeypatch):
    calls = Counter()

    def spy(cls, name):
        real = getattr(cls, name)

        def counting(*args, **more):
            calls[name] += 1
            return real(*args, **more)

        monkeypatch.setattr(cls, name, counting)

    spy(SegmentChain, "submit")
    spy(Tail, "extend")
    spy(Sequencer, "read_clock")
    return calls


def numbered(sequence, value):
    """Return a batch of an idempotent producer."""
    data = bytearray(batch(value))
    struct.pack_into(">qhi", data, 43, 7, 0, sequence)
    struct.pack_into(">I", data, 17, crc32c(data[21:]))
    return bytes(data)


async def results(client, count):
    answers = [await client.answer(ProduceRequest) for _ in range(count)]
    found = [one for answer in answers for one in answer.responses[0].partition_responses]
    return [one.error_code or one.base_offset + 1_000 for one in found]


@pytest.mark.parametrize(
    "settings", [{}, {"retention.ms": "60000", "message.timestamp.type": "LogAppendTime"}]
)
@pytest.mark.parametrize("has_quota", [False, True])
@on_virtual_time
async def test_a_turn_of_many_connections_is_one_block_of_the_log(monkeypatch, settings, has_quota):
    async with a_service() as service:
        clients = [service.connect() for _ in range(4)]
        await clients[0].create("t", settings)
        if has_quota:
            await service.set_quota("t", bytes_s=1 << 30, bytes_kept=1 << 30)
        for client in clients:
            await client.produce("t", batch(b"opens the topic"))
        calls = count_calls(monkeypatch)
        for client in clients:
            for _ in range(8):
                client.send(produce_request("t", batch(b"v")))
        found = [one for client in clients for one in await results(client, 8)]
        assert found == list(range(1_004, 1_036))
        assert calls == {"submit": 1, "read_clock": 1, "extend": 1}


@on_virtual_time
async def test_duplicates_and_refusals_in_a_turn_affect_only_their_own_batch():
    async with a_service() as service:
        client = service.connect()
        await client.create("t")
        for sequence in 0, 1, 0, 5, 2:
            client.send(produce_request("t", numbered(sequence, b"%d" % sequence)))
        gap = Error.OUT_OF_ORDER_SEQUENCE_NUMBER
        assert await results(client, 5) == [1_000, 1_001, 1_000, gap, 1_002]
        assert await service.values("t") == [b"0", b"1", b"2"]


@on_virtual_time
async def test_requests_for_several_partitions_keep_their_order_while_these_are_opened():
    async with a_service() as service:
        client = service.connect()
        await client.create("t", partitions=6)
        await client.produce("t", batch(b"first"), 2)
        values = [b"%d" % number for number in range(5)]
        for value in values:
            request = produce_request("t", b"")
            parts = [ProducePartition(index=index, records=batch(value)) for index in range(6)]
            request.topic_data[0].partition_data = parts
            client.send(request)
        await results(client, len(values))
        for index in range(6):
            assert (await service.values("t", index))[-5:] == values


@on_virtual_time
async def test_a_bug_with_one_batch_closes_only_its_connection(monkeypatch):
    validate = questions.validate_records

    def faulty(fold, vcid, records, **more):
        assert records.count == 1
        return validate(fold, vcid, records, **more)

    async with a_service() as service:
        unlucky, other = service.connect(), service.connect()
        await other.create("t")
        await other.produce("t", batch(b"first"))
        monkeypatch.setattr(questions, "validate_records", faulty)
        unlucky.send(produce_request("t", batch(b"a", b"b")))
        assert (await other.produce("t", batch(b"second"))).base_offset == 1
        assert unlucky.is_closed


@on_virtual_time
async def test_the_batches_of_native_producers_are_acknowledged_together_too(monkeypatch):
    async with a_service() as service:
        channel = await service.native.create_channel("t")
        producers = [await channel.producer().__aenter__() for _ in range(16)]
        await asyncio.gather(*(one.send(b"first") for one in producers))
        calls = count_calls(monkeypatch)
        await asyncio.gather(*(one.send(b"second", key=b"k") for one in producers))
        assert calls["extend"] == 1
        assert await service.values("t") == [b"first"] * 16 + [b"second"] * 16
        for one in producers:
            await one.close()
