"""A replica that saves and trims without a pause: ``PROGRAM PLAN HISTORY``.

It is run in the previous release, and ends at SIGUSR1.
"""

import asyncio
import itertools
import json
import signal
import sys

import msgspec
from tests.kit.rig.history import History
from tests.kit.rig.plan import Plan

from woodpecker.streaming import connect

TALLY = "tally"


def follow(tally, numbers):
    def load(file):
        numbers[:] = json.load(file)

    return tally.replica(
        lambda messages: numbers.extend(int(one.payload) for one in messages),
        name="state",
        save=lambda file: file.write(json.dumps(numbers).encode()),
        load=load,
        trim=True,
    )


async def main(encoded, path):
    plan, history = msgspec.json.decode(encoded, type=Plan), History(path)
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, stop.set)
    async with connect(plan.addresses, timeout_s=plan.patience_s, **plan.native) as client:
        tally = await client.create_channel(TALLY, partitions=2)
        async with follow(tally, []) as replica, tally.producer() as producer:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                await replica.wait_for(await producer.send(b"%d" % number, key=str(number)))
                history.note("written", number)
                await replica.snapshot()
                await asyncio.sleep(plan.pace_s)
    history.note("ended", "tally")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
