"""Clients that cost little CPU time. Each load returns once its readers have all their messages."""

import asyncio
import os
import socket
import struct
import time
from contextlib import asynccontextmanager

from confluent_kafka import Consumer, TopicPartition
from tests.unit.kafka.service_kit import API_OF, batch, produce_request

import woodpecker as wp
from woodpecker.kafka.wire.frames import read_response, write_request
from woodpecker.kafka.wire.records_api import FetchPartition, FetchRequest, FetchTopic

PARTITIONS, BATCHES, RECORDS = 48, 8, 12
BATCH = batch(*(os.urandom(50_000) for _ in range(RECORDS)))
END = BATCHES * RECORDS
CROWD, LARGE_READERS, LARGE_BYTES = 200, 30, 60 << 20
LARGE_WRITERS, LARGE_PART_BYTES = 60, 3 << 20
WRITERS, WRITING_S, WRITTEN_BYTES_S = 64, 20, 60e6
# A producer has starved if it writes less than this share of what it offers.
LEAST_SHARE = 0.2


class Wire:
    """A connection to the Kafka port, which reads only when it is asked to."""

    def __init__(self, sock):
        self._sock, self._loop = sock, asyncio.get_running_loop()

    async def send(self, request):
        api = API_OF[type(request)]
        frame = write_request(api.key, api.usual, 1, "load", request)
        await self._loop.sock_sendall(self._sock, frame)

    async def ask(self, request):
        await self.send(request)
        api, size = API_OF[type(request)], int.from_bytes(await self._read(4))
        return read_response(api, api.usual, await self._read(size))

    async def produce(self, topic, index):
        answer = await self.ask(produce_request(topic, BATCH, index=index))
        assert not answer.responses[0].partition_responses[0].error_code, answer

    async def repeat(self, request, in_flight):
        """Keep sending a request whose responses all have one size, without decoding them."""
        api = API_OF[type(request)]
        await self.send(request)
        size = len(await self._read(int.from_bytes(await self._read(4))))
        frames = write_request(api.key, api.usual, 1, "load", request) * in_flight
        while True:
            await self._loop.sock_sendall(self._sock, frames)
            await self._read((4 + size) * in_flight)

    async def _read(self, size):
        rest = whole = memoryview(bytearray(size))
        while rest:
            count = await self._loop.sock_recv_into(self._sock, rest)
            assert count, "a client that kept reading was disconnected"
            rest = rest[count:]
        return whole


@asynccontextmanager
async def connect(member):
    with socket.socket() as sock:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", member.kafka_port))
        yield Wire(sock)


def fetch_of(offsets, wait_ms=500):
    """Return a request with the default sizes of Kafka's clients."""
    partitions = [
        FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=1 << 20)
        for index, offset in offsets.items()
    ]
    topics = [FetchTopic(topic="bulk", partitions=partitions)]
    return FetchRequest(max_wait_ms=wait_ms, min_bytes=1, max_bytes=50 << 20, topics=topics)


async def fill(member):
    """Write the backlog, which has 230 MB."""

    async def write(index):
        async with connect(member) as wire:
            for _ in range(BATCHES):
                await wire.produce("bulk", index)

    async with wp.streaming.connect(member.address) as client:
        await client.create_channel("bulk", partitions=PARTITIONS)
    await asyncio.gather(*map(write, range(PARTITIONS)))


async def read_stretch(member, number):
    """Read one batch of every partition. Readers are behind by different amounts."""
    first = number % BATCHES * RECORDS
    offsets = dict.fromkeys(((number + at) % PARTITIONS for at in range(PARTITIONS)), first)
    async with connect(member) as wire:
        while offsets:
            for one in (await wire.ask(fetch_of(offsets))).responses[0].partitions:
                assert not one.error_code, one
                if records := next(iter(one.records or ()), None):
                    assert struct.unpack_from(">q", records) == (first,)
                    assert bytes(records[len(BATCH) - 99 : len(BATCH)]) == BATCH[-99:]
                    del offsets[one.partition_index]


async def read_with_librdkafka(member):
    consumer = Consumer(
        {"bootstrap.servers": member.broker, "group.id": "g", "enable.auto.commit": False}
    )
    consumer.assign([TopicPartition("bulk", index, 0) for index in range(PARTITIONS)])
    offsets = [0] * PARTITIONS
    try:
        while min(offsets) < END:
            for message in consumer.consume(500, 0):
                assert message.offset() == offsets[message.partition()], message.error()
                offsets[message.partition()] += 1
            await asyncio.sleep(0.05)
    finally:
        await asyncio.to_thread(consumer.close)


async def catch_up(run, member):
    """200 Kafka consumers catch up on 48 partitions, beside two of librdkafka."""
    readers = [read_stretch(member, number) for number in range(CROWD)]
    await asyncio.gather(*readers, read_with_librdkafka(member), read_with_librdkafka(member))


async def large(run, member):
    """30 native consumers read one message of 60 MiB, each on a connection of its own."""
    payload = os.urandom(LARGE_BYTES)

    async def read():
        async with wp.streaming.connect(member.address) as own:
            async for message in (await own.open_channel("large")).consume():
                assert message.payload == payload, "the large message has changed"
                return

    async with wp.streaming.connect(member.address) as client:
        channel = await client.create_channel("large")
        async with channel.producer() as producer:
            await producer.send(payload)
    await asyncio.gather(*(read() for _ in range(LARGE_READERS)))


async def stalled(run, member):
    """200 Kafka clients and 48 native consumers stop reading, and three others keep reading."""
    for number in range(CROWD):
        wire = await run.stack.enter_async_context(connect(member))
        request = fetch_of(dict.fromkeys(range(PARTITIONS), number % BATCHES * RECORDS), 60_000)
        # Small responses would all fit into the socket.
        for _ in range(16):
            await wire.send(request)
    async with wp.streaming.connect(member.address) as client:
        channel = await client.open_channel("bulk")
        paused = [
            aiter(channel.partition(index).consume(end="tail", credit_bytes=1 << 20))
            for index in range(PARTITIONS)
        ]
        await asyncio.gather(*map(anext, paused))
        readers = read_with_librdkafka(member), read_stretch(member, 0), read_stretch(member, 5)
        await asyncio.gather(*readers)
        for messages in paused[:4]:
            assert len([None async for _ in messages]) == END - 1


async def create_lasting(member):
    """Create the producers' topic in advance, so that they write while the readers catch up."""
    async with wp.streaming.connect(member.address) as client:
        await client.create_channel("lasting", partitions=12)


async def producers(run, member):
    """64 Kafka producers and 4 native ones write for 20 seconds, in bursts of up to 60 MB/s."""
    pause_s, waits_s = WRITERS * len(BATCH) / WRITTEN_BYTES_S, []

    async def repeat(write):
        until_s, count = time.monotonic() + WRITING_S, 0
        while (began_s := time.monotonic()) < until_s:
            await asyncio.gather(write(), asyncio.sleep(pause_s))
            waits_s.append(time.monotonic() - began_s)
            count += 1
        return count

    async def with_kafka(number):
        async with connect(member) as wire:
            return await repeat(lambda: wire.produce("lasting", number % 12))

    async def natively():
        async with (
            wp.streaming.connect(member.address) as client,
            (await client.open_channel("lasting")).producer() as producer,
        ):
            return await repeat(lambda: producer.send(BATCH))

    counts = await asyncio.gather(*map(with_kafka, range(WRITERS)), *(natively() for _ in range(4)))
    run.report.counts["batches written"] = sum(counts)
    run.report.details |= {"fewest_batches": min(counts), "longest_write_s": round(max(waits_s), 1)}
    run.check(min(counts) >= LEAST_SHARE * WRITING_S / pause_s, "no producer starves")


async def large_producers(run, member):
    """60 native producers each send a batch of 9 MiB at once, and then a message of 6 MiB."""
    part = os.urandom(LARGE_PART_BYTES)
    whole, ready = 2 * part, asyncio.Barrier(LARGE_WRITERS)

    async def write(number):
        async with (
            wp.streaming.connect(member.address) as own,
            (await own.open_channel(f"heavy:{number % 3}")).producer() as producer,
        ):
            await producer.send(b"first")
            await ready.wait()
            # The batch travels over gRPC, and the message on a direct connection.
            await producer.send_many([part] * 3)
            await producer.send(whole)
            run.report.counts["large messages written"] += 1
            # Idle connections must not keep their last frames.
            await ready.wait()

    async with wp.streaming.connect(member.address) as client:
        await client.create_channel("heavy", partitions=3)
    await asyncio.gather(*map(write, range(LARGE_WRITERS)))
