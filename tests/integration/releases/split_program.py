"""A program for the previous release, which opens all its handles before their log is split.

``python split_program.py ADDRESS KEY`` prints "ready", and keeps busy until its input ends. It then
uses the handles that were idle, and fails unless every reader got every message once.
"""

import asyncio
import sys

import pytest

import woodpecker as wp
from woodpecker.errors import Fenced, InvalidRequest

PARTITIONS = range(3)
LARGE = bytes(5 << 20)


async def send(channel, split):
    count = after = 0
    async with channel.producer(channel.name) as producer:
        while after < 20:
            await producer.send(b"%d" % count)
            count, after = count + 1, after + split.is_set()
            await asyncio.sleep(0.02)
        await producer.send(b"end")
    return count


async def receive(reader):
    found = []
    async with reader:
        async for message in reader:
            await reader.ack(message)
            if message.payload == b"end":
                break
            found.append(int(message.payload))
    return found


async def keep_busy(channel, split):
    count, read, worked = await asyncio.gather(
        send(channel, split),
        receive(channel.subscribe("reader")),
        receive(channel.subscribe("jobs", shared=True)),
    )
    assert read == list(range(count))
    # A queue delivers again what was unconfirmed when its leader changed.
    assert sorted(set(worked)) == read
    assert (await channel.lag("reader")).messages == 0


async def stay_idle(channel, forbidden, ready, split):
    unused, old = await channel.producer().open(), await channel.producer(channel.name).open()
    async with old.transaction(keep_alive_s=60) as transaction:
        await transaction.send(b"begun")
        await old.flush()
        await ready.wait()
        await split.wait()
        await transaction.send(b"committed")
    await unused.send(b"first")
    async with channel.producer(channel.name) as new, channel.producer() as anonymous:
        with pytest.raises(Fenced):
            await old.send(b"late")
        position = await new.send(b"new", key=b"k", type="t", properties={"a": "b"})
        await anonymous.send(LARGE)
    found = [message.payload async for message in channel.consume(end="tail")]
    assert found == [b"begun", b"committed", b"first", b"new", LARGE]
    async with channel.consume(position) as consumer:
        message = await anext(consumer)
    assert (message.key, message.type, message.properties) == (b"k", "t", {b"a": b"b"})
    with pytest.raises(InvalidRequest, match="may not write"):
        await (await forbidden.producer().open()).send(b"x")


async def main(address, key):
    ready, split = asyncio.Barrier(len(PARTITIONS) + 1), asyncio.Event()
    async with wp.streaming.connect(address, key=key) as client, asyncio.TaskGroup() as tasks:
        for number in PARTITIONS:
            names = ("busy", "idle", "forbidden")
            busy, *idle = [(await client.open_channel(one)).partition(number) for one in names]
            tasks.create_task(keep_busy(busy, split))
            tasks.create_task(stay_idle(*idle, ready, split))
        await ready.wait()
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        await asyncio.to_thread(sys.stdin.read)
        split.set()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
