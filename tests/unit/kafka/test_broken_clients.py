"""Clients that send nonsense, or never read: each loses its own connection, the others are served."""

import asyncio
import contextlib
import logging
import random
import struct
from collections import deque

import pytest
from tests.unit.kafka.wire.examples import example

from woodpecker.kafka.connection import connection
from woodpecker.kafka.connection.connection import HELD_MAX_COUNT
from woodpecker.kafka.connection.frame_reader import BUFFER_BYTES, FRAME_MAX_BYTES, FrameReader
from woodpecker.kafka.connection.session import KafkaConnectionState
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.frames import write_request
from woodpecker.kafka.wire.records_api import ProducePartition, ProduceRequest, ProduceTopic
from woodpecker.kafka.wire.tables import layout_of
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.codec.kafka_records import Record, pack

ROUNDS = 40


async def connect(address):
    return await asyncio.open_connection(*address.rsplit(":", 1))


def requests(rng):
    """Of every kind and version, with anything in them."""
    for api in APIS.values():
        for version in api.accepted:
            yield write_request(
                api.key, version, 1, "fuzz", example(layout_of(api.request, version), rng)
            )


@pytest.mark.deep
async def test_nonsense_costs_one_connection(address, broker, caplog):
    rng = random.Random(13)
    for number in range(ROUNDS):
        frames = list(requests(rng))
        rng.shuffle(frames)
        data = bytearray(b"".join(frames[:20]))
        for _ in range(number % 4):  # else they are whole, and only mean nothing
            data[rng.randrange(len(data))] = rng.randrange(256)
        reader, writer = await connect(address)
        with contextlib.suppress(ConnectionError):
            writer.write(data)
            writer.write_eof()
            async with asyncio.timeout(20):
                await reader.read()
        writer.close()
        assert (await broker.ask(MetadataRequest(topics=[]))).brokers
    failed = [one for one in caplog.records if one.levelno >= logging.ERROR]
    assert not failed, failed[0].exc_info


@pytest.mark.parametrize("size", [-1, 0, 7, FRAME_MAX_BYTES + 1, 0x7FFFFFFF])
async def test_a_frame_that_cannot_be_ends_the_connection(address, size):
    reader, writer = await connect(address)
    writer.write(struct.pack(">i", size) + bytes(100))
    assert await reader.read() == b""
    writer.close()


@pytest.mark.deep
async def test_who_never_reads_is_not_read_from(address, listening, broker):
    for number in range(200):
        await listening.context.topics.create(f"{'x' * 190}{number}", 10, {})
    _, writer = await connect(address)
    ask = write_request(3, 8, 1, "deaf", MetadataRequest(topics=None))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(10):
            while True:  # until neither side takes more
                writer.write(ask * HELD_MAX_COUNT)
                async with asyncio.timeout(1):
                    await writer.drain()
    assert writer.transport.get_write_buffer_size() > 0
    assert (await broker.ask(MetadataRequest(topics=[]))).brokers
    writer.transport.abort()


@pytest.mark.integration
async def test_who_reads_no_answer_goes(address, listening, monkeypatch):
    monkeypatch.setattr(connection, "UNREAD_MS", 300)
    for number in range(200):
        await listening.context.topics.create(f"{'x' * 190}{number}", 1, {})
    _, writer = await connect(address)
    ask = write_request(3, 8, 1, "deaf", MetadataRequest(topics=None))
    async with asyncio.timeout(30):
        while not writer.is_closing():
            writer.write(ask * 10)
            await asyncio.sleep(0.1)
    with pytest.raises(ConnectionError):
        await writer.wait_closed()


async def test_damaged_batches_are_refused_each_by_itself(broker, listening):
    rng = random.Random(7)
    await listening.context.topics.create("t", 1, {})
    whole = pack([Record(n, n, b"k", b"v" * 20) for n in range(20)], base_offset=0)
    for _ in range(300):
        data = bytearray(whole)
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        data = data[: rng.choice([len(data), rng.randrange(len(data))])]
        parts = [ProducePartition(index=0, records=bytes(data))]
        request = ProduceRequest(
            acks=-1, timeout_ms=1000, topic_data=[ProduceTopic(name="t", partition_data=parts)]
        )
        (answer,) = (await broker.ask(request)).responses[0].partition_responses
        is_covered = data[:12] + data[16:] != whole[:12] + whole[16:]  # all but the leader epoch
        assert bool(answer.error_code) == is_covered or data[8:] == whole[8:]


async def test_who_asks_for_nothing_goes(address, broker, monkeypatch):
    monkeypatch.setattr(connection, "FIRST_REQUEST_S", 0.05)
    strangers = [await connect(address) for _ in range(20)]
    async with asyncio.timeout(10):
        for reader, writer in strangers:
            assert await reader.read() == b""
            writer.close()
    assert (await broker.ask(MetadataRequest(topics=[]))).brokers, (
        "who has asked once may be silent"
    )


def test_idle_clients_share_the_memory_for_what_comes():
    received, calls = bytearray(BUFFER_BYTES), deque()
    idle = FrameReader(KafkaConnectionState(listener="", host=""), memoryview(received), {}, 0)
    frame = write_request(3, 8, 1, "x" * 200, MetadataRequest(topics=None))

    def receive(data):
        idle.free_space()[: len(data)] = data
        idle.read(len(data), calls)

    receive(frame + frame[:100])
    received[:] = bytes(len(received))  # others receive there
    receive(frame[100:])
    assert [one.request.client for one in calls] == ["x" * 200] * 2
    assert idle.free_space().obj is received
