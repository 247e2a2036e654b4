"""The client processes: ``clients.py increment|plain ADDRESS CHANNEL COUNT``.

Each prints a line once it is ready, starts when it gets one, and prints its figures as JSON.
``plain`` also runs with the source of a commit that has no conditional writes.
"""

import asyncio
import json
import sys
import time
from collections import Counter

import woodpecker as wp

TASKS, KEYS, VALUE = 200, 10_000, bytes(100)


async def _start():
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.readline)


async def increment(channel, count):
    value, latencies, verdicts = [0], [], Counter()

    def apply(messages):
        value[0] = int(messages[-1].payload)

    def add_one():
        return wp.Message(b"%d" % (value[0] + 1), key="counter")

    async with channel.replica(apply) as replica, channel.producer() as producer:
        send_many = producer.send_many

        async def counted(*messages, **condition):
            verdicts["writes"] += 1
            try:
                return await send_many(*messages, **condition)
            except wp.Conflict as conflict:
                verdicts["false conflicts"] += conflict.position is None
                raise

        producer.send_many = counted
        await _start()
        for _ in range(count):
            began_s = time.perf_counter()
            await replica.transact(producer, ["counter"], add_one)
            latencies.append(time.perf_counter() - began_s)
    return {"latencies": latencies, "verdicts": verdicts}


async def plain(channel, count):
    numbers = iter(range(count))

    async def send():
        for number in numbers:
            await producer.send(VALUE, key=b"%d" % (number % KEYS))

    async with channel.producer() as producer:
        await _start()
        began_s = time.process_time()
        await asyncio.gather(*(send() for _ in range(TASKS)))
        return {"cpu_s": time.process_time() - began_s}


async def main(load, address, name, count):
    async with wp.streaming.connect(address) as client:
        channel = await client.create_channel(name, exist_ok=True)
        found = await {"increment": increment, "plain": plain}[load](channel, int(count))
    print(json.dumps(found), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
