"""A replica that saves and trims without a pause: ``PROGRAM PLAN HISTORY STORE METADATA``.

It is run in the previous release, and ends once that can neither save nor start any more.
"""

import asyncio
import itertools
import json
import sys
from contextlib import suppress

import msgspec
from tests.kit.rig.history import History
from tests.kit.rig.plan import Plan

import woodpecker as wp
from woodpecker.streaming import connect

TALLY, SNAPSHOTS = "tally", "tally-state"


def follow(tally, numbers, **options):
    def load(file):
        numbers[:] = json.load(file)

    return tally.replica(
        lambda messages: numbers.extend(int(one.payload) for one in messages),
        name="state",
        save=lambda file: file.write(json.dumps(numbers).encode()),
        load=load,
        trim=True,
        **options,
    )


async def main(encoded, path, url, metadata):
    plan, history = msgspec.json.decode(encoded, type=Plan), History(path)
    async with (
        wp.connect(url, metadata=metadata, background=False) as store,
        connect(plan.addresses, timeout_s=plan.patience_s, **plan.native) as client,
    ):
        tally = await client.create_channel(TALLY, partitions=2)
        log = await store.create_log(SNAPSHOTS, mode="object")
        async with follow(tally, [], snapshots=log) as replica, tally.producer() as producer:
            for number in itertools.count():
                await replica.wait_for(await producer.send(b"%d" % number, key=str(number)))
                history.note("written", number)
                try:
                    await replica.snapshot()
                except wp.InvalidRequest as error:
                    history.note("refused", str(error))
                    break
                await asyncio.sleep(plan.pace_s)
        with suppress(wp.Conflict):
            await tally.trim("latest")
        try:
            await follow(tally, [], snapshots=log)
        except wp.InvalidRequest as error:
            history.note("cannot start", str(error))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
