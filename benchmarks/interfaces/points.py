"""The calls that ask where a channel ends and how large it is. Their count is one of calls.

Only the listing is counted by the messages that it has to describe.
"""

import asyncio
import json

from benchmarks.interfaces.cases import ASK, rows_of, way
from benchmarks.interfaces.commands import command

import woodpecker as wp

WARM_UP = 20
BATCH = 1_000


async def _repeat(run, call):
    for _ in range(WARM_UP):
        await call()
    with run.timed():
        for _ in range(run.count):
            await call()


async def _write_to_each(channel):
    for number in range(channel.partitions):
        async with channel.partition(number).producer() as producer:
            await producer.send(b"row")


@way("a lone write", ASK, "asyncio")
async def lone_write(run, channel):
    (payload,), (key,) = rows_of(run.shape.size, 1)
    async with channel.producer() as producer:
        await _repeat(run, lambda: producer.send(payload, key=key))


@way("a replica's catch_up", ASK, "asyncio")
async def replica_catch_up(run, channel):
    seen = []
    async with channel.replica(seen.extend) as replica:
        await _write_to_each(channel)
        await _repeat(run, replica.catch_up)
        assert len(seen) == channel.partitions


@way("a consumer's catch_up", ASK, "asyncio")
async def consumer_catch_up(run, channel):
    seen = []

    async def follow():
        async for message in consumer:
            seen.append(message)  # noqa: PERF401  it never ends

    async with channel.consume() as consumer:
        following = asyncio.create_task(follow())
        await _write_to_each(channel)
        await _repeat(run, consumer.catch_up)
        assert len(seen) == channel.partitions
        following.cancel()


@way("woodpecker channel list --sizes", ASK, "asyncio")
async def list_sizes(run, channel):
    rows = zip(*rows_of(run.shape.size, BATCH), strict=True)
    messages = [wp.Message(payload, key=key) for payload, key in rows]

    async def fill(number):
        async with channel.partition(number).producer() as producer:
            for at in range(number * BATCH, run.count, channel.partitions * BATCH):
                await producer.send_many(messages[: run.count - at])

    await asyncio.gather(*map(fill, range(channel.partitions)))
    output = command(run, "channel", "list", "--prefix", run.name, "--sizes", "--output", "json")
    found = json.loads(output.read_bytes())[0]
    assert (found["offsets"] or found["messages"]) == run.count
