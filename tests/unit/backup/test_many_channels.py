"""A backup and a restore take far fewer round trips to a bucket than there are channels."""

import asyncio

from woodpecker.app.backup import back_up, restore
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket, run_model
from woodpecker.streaming import Standalone

TRIP_S = 0.025
NAMES = [f"c{number:03}" for number in range(600)]


def test_the_records_of_channels_are_copied_together(tmp_path, no_threads):
    async def work(bucket):
        now = asyncio.get_running_loop().time
        async with bucket.connect(background=False) as store:
            async with Standalone(store) as service, service.connect() as client:
                await client.create_channels(NAMES)
            begin = now()
            await back_up(store, tmp_path, lambda *_: None)
        async with ModelBucket(bucket.distance).connect(background=False) as copy:
            await restore(copy, tmp_path, lambda *_: None)
            assert (now() - begin) / TRIP_S < len(NAMES) / 2
            async with Standalone(copy) as service, service.connect() as client:
                assert await client.list_channels() == NAMES

    run_model(work, Distance(put_ms=1000 * TRIP_S, get_ms=1000 * TRIP_S))
