"""The clients of ``catch_up.py``. They use only the public API, so that a release can run them.

Each prints the bytes that it has moved, and the seconds and the CPU seconds that this took.
"""

import asyncio
import json
import os
import random
import sys
import time
from types import SimpleNamespace

import woodpecker as wp

CHANNEL, IN_FLIGHT = "rows", 16
BARE_BYTES = 8 << 20
KAFKA_COUNT, KAFKA_SILENCE_S = 2000, 60


def rows_of(given):
    chance = random.Random(0)
    return [chance.randbytes(given.size) for _ in range(given.rows)]


def total_bytes(given):
    return given.batches * given.partitions * given.rows * given.size


async def fill(given):
    rows = rows_of(given)

    async def send(channel, number):
        batches = iter(range(given.batches))

        async def lane():
            for _ in batches:
                await producer.send_many(rows)

        async with channel.partition(number).producer() as producer:
            await asyncio.gather(*(lane() for _ in range(IN_FLIGHT)))

    async with wp.streaming.connect(given.address) as client:
        channel = await client.create_channel(CHANNEL, partitions=given.partitions)
        await asyncio.gather(*(send(channel, number) for number in range(given.partitions)))
    return total_bytes(given)


async def bare(given):
    """Fetch as many bytes of the store's objects as the rows have."""
    from obstore.store import LocalStore, S3Store

    if endpoint := given.store.partition("endpoint=")[2]:
        store = S3Store("bench", endpoint=endpoint, client_options={"allow_http": True})
    else:
        store = LocalStore(given.store)
    objects = sorted(await store.list().collect_async(), key=lambda one: -one["size"])
    ranges, size_bytes = [], 0
    for one in objects:
        for at in range(0, one["size"], BARE_BYTES):
            if size_bytes < total_bytes(given):
                ranges.append((one["path"], at, end := min(at + BARE_BYTES, one["size"])))
                size_bytes += end - at
    left = iter(ranges)

    async def lane():
        for path, start, end in left:
            await store.get_range_async(path, start=start, end=end)

    await asyncio.gather(*(lane() for _ in range(IN_FLIGHT)))
    return size_bytes


async def consume_batches(given):
    rows, counts = rows_of(given), [0] * given.partitions
    async with wp.streaming.connect(given.address) as client:
        async for batch in (await client.open_channel(CHANNEL)).consume_batches(end="tail"):
            number = batch[0].partition_number
            counts[number] += len(batch)
            assert batch[-1].payload == rows[(counts[number] - 1) % given.rows], "a wrong row"
    return sum(counts) * given.size


async def replica(given):
    counts = []
    async with wp.streaming.connect(given.address) as client:
        channel = await client.open_channel(CHANNEL)
        async with channel.replica(lambda rows: counts.append(len(rows))):
            return sum(counts) * given.size


async def librdkafka(given):
    from confluent_kafka import Consumer, TopicPartition

    settings = {"bootstrap.servers": given.kafka, "group.id": "none", "enable.auto.commit": False}
    consumer, rows = Consumer(settings), rows_of(given)
    consumer.assign([TopicPartition(CHANNEL, number, 0) for number in range(given.partitions)])
    left = total_bytes(given) // given.size
    while left:
        messages = consumer.consume(min(left, KAFKA_COUNT), KAFKA_SILENCE_S)
        assert messages, f"{left} rows did not arrive"
        assert messages[-1].value() == rows[messages[-1].offset() % given.rows], "a wrong row"
        left -= len(messages)
    return total_bytes(given)


READERS = {job.__name__: job for job in (bare, consume_batches, replica, librdkafka)}


def main():
    job, given = {"fill": fill, **READERS}[sys.argv[1]], SimpleNamespace(**json.loads(sys.argv[2]))
    began_s, cpu_s = time.monotonic(), time.process_time()
    size_bytes = asyncio.run(job(given))
    assert job is bare or size_bytes == total_bytes(given), "rows are missing"
    print(json.dumps([size_bytes, time.monotonic() - began_s, time.process_time() - cpu_s]))
    sys.stdout.flush()
    # A thread of obstore that is still finishing a request would crash the interpreter's exit.
    os._exit(0)


if __name__ == "__main__":
    main()
