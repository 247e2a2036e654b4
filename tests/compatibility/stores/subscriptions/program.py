"""Continues the readers of the stored sample.

``python program.py ADDRESS MOST`` lets each reader finish up to ``MOST`` of its messages, and prints
their numbers.
"""

import asyncio
import json
import sys

import woodpecker as wp

READERS = {
    "half": {},
    "gaps": {},
    "odd": {"where": wp.Where(type="odd")},
    "latest": {"start": "latest"},
    "queue": {"shared": True, "max_deliveries": 9},
}


def subscribe(channel, name):
    return channel.subscribe(name, **READERS[name])


async def send(channel, numbers):
    async with channel.producer("shop") as producer:
        for number in numbers:
            payload = b"%d" % number
            await producer.send(payload, key=payload, type="odd" if number % 2 else "even")


async def finish(channel, name, most):
    finished = []
    count = min(most, (await channel.lag(name, count_for_s=60)).messages)
    async with subscribe(channel, name) as reader:
        for _ in range(count):
            message = await anext(reader)
            await reader.ack(message)
            finished.append(int(message.payload))
    return finished


async def finish_all(address, most):
    async with asyncio.timeout(60), wp.streaming.connect(address) as client:
        channel = await client.open_channel("orders")
        return {name: await finish(channel, name, most) for name in READERS}


if __name__ == "__main__":
    json.dump(asyncio.run(finish_all(sys.argv[1], int(sys.argv[2]))), sys.stdout)
