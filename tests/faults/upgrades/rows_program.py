"""Writes and reads one channel, with calls that the previous release has too: ``PROGRAM PLAN HISTORY NAME``.

Each round sends the same messages to every partition, and then broadcasts one. SIGUSR1 ends the
rounds, and any error ends the program.
"""

import asyncio
import itertools
import signal
import sys
from contextlib import AsyncExitStack

import msgspec
from tests.kit.rig.history import GOOD, History, Label, label_of
from tests.kit.rig.plan import Plan

import woodpecker as wp
from woodpecker.streaming import connect

ROWS, BURST = "rows", 5


def payload_of(name):
    return Label(name, GOOD, 0).value(b"")


async def write(client, rows, history, writer, pace_s):
    ending, names = asyncio.Event(), (f"{writer}-{number}" for number in itertools.count())
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, ending.set)
    async with AsyncExitStack() as stack:
        parts = map(rows.partition, range(rows.partitions))
        producers = [await stack.enter_async_context(one.producer()) for one in parts]
        while not ending.is_set():
            *burst, last = itertools.islice(names, BURST + 1)
            sends = [one.submit(payload_of(name)) for one in producers for name in burst]
            await asyncio.gather(*sends)
            await client.broadcast([ROWS], payload_of(last), key=last)
            for name in (*burst, last):
                history.note("sent", writer, name)
            await asyncio.sleep(pace_s)
    history.note("ended", writer)


async def read(rows, history, reader):
    async for one in rows.consume():
        history.note("got", reader, one.partition, label_of(one.payload).name)


async def main(encoded, path, name):
    plan, history = msgspec.json.decode(encoded, type=Plan), History(path)
    history.note("version", name, wp.__version__)
    async with connect(plan.addresses, timeout_s=plan.patience_s, **plan.native) as client:
        rows = await client.create_channel(ROWS, partitions=plan.partitions, exist_ok=True)
        await asyncio.gather(
            write(client, rows, history, name, plan.pace_s), read(rows, history, name)
        )


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
