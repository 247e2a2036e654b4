"""A subscription and a queue that run until they are killed, and the check of their promises.

Run it as ``channel_load HISTORY``, after ``create_channels``. The rows are as in ``log_load.py``.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections import Counter

from tests.combinations.growth.load import KEYS, PARTITIONS
from tests.faults.power.disk import PATIENCE_S
from tests.faults.power.history import History, expect_none

from woodpecker.app.streaming import connect

PROGRESS = ("message", "finished event", "finished job")
# The events have an ordinary subscription, and the jobs a shared one.
CHANNELS = {"event": False, "job": True}


def connected():
    return connect(["127.0.0.1:7300"], timeout_s=PATIENCE_S)


def subscribe(channel):
    return channel.subscribe("reader", start="earliest", shared=CHANNELS[channel.name])


def name_of(message):
    return bytes(message.payload).decode()


async def create_channels():
    async with connected() as client:
        for name in CHANNELS:
            async with subscribe(await client.create_channel(name, partitions=PARTITIONS)):
                pass


async def send_to_each_partition(history, channel, producer):
    names = [os.urandom(6).hex() for _ in KEYS]

    async def send(name, key):
        await producer.send(name.encode(), key=key)
        history.note("message", channel.name, name)

    await asyncio.gather(*map(send, names, KEYS))
    return set(names)


async def produce(history, channel):
    async with channel.producer() as producer:
        while True:
            await send_to_each_partition(history, channel, producer)
            await asyncio.sleep(0.15)


async def finish(history, channel, is_enough):
    """Acknowledge messages, and return their names once closing has stored that."""
    names = []
    async with subscribe(channel) as source:
        while not is_enough(names):
            message = await anext(source)
            names.append(name_of(message))
            history.note(f"finished {channel.name}?", names[-1])
            await source.ack(message)
    for name in names:
        history.note(f"finished {channel.name}", name)
    return set(names)


async def consume(history, channel):
    while True:
        await finish(history, channel, lambda names: len(names) == 10)
        # A backlog builds up, so that a position that is too far ahead would skip something.
        await asyncio.sleep(0.2)


async def load(history):
    async with connected() as client, asyncio.TaskGroup() as tasks:
        for name in CHANNELS:
            channel = await client.open_channel(name)
            tasks.create_task(produce(history, channel))
            tasks.create_task(consume(history, channel))


async def check_channel(history, channel):
    name = channel.name
    async with channel.producer() as producer:
        await send_to_each_partition(history, channel, producer)
    stored = Counter([name_of(message) async for message in channel.consume(end="tail")])
    expect_none(history.values("message", name) - set(stored), f"lost messages of {name}")
    expect_none([one for one in stored if stored[one] > 1], f"repeated messages of {name}")
    finished = history.values(f"finished {name}")
    due = set(stored) - history.values(f"finished {name}?")
    try:
        async with asyncio.timeout(PATIENCE_S):
            delivered = await finish(history, channel, due.issubset)
    except TimeoutError:
        expect_none(due - history.values(f"finished {name}?"), f"skipped messages of {name}")
        raise
    expect_none(delivered & finished, f"finished messages of {name} that came again")


def check(history):
    """Compare the channels and their subscriptions with the history. Raises: Lost."""

    async def check_all():
        async with connected() as client:
            for name in CHANNELS:
                await check_channel(history, await client.open_channel(name))

    asyncio.run(check_all())


if __name__ == "__main__":
    asyncio.run(load(History(sys.argv[1])))
