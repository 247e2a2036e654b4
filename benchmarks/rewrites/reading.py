"""Measures catching up on one partition of the distant bucket's model, by the size of its slices.

The times are virtual, so only requests take any.
"""

import asyncio
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from woodpecker.bench.distant import catch_up, kafka
from woodpecker.bench.distant.model import run_model

PARTITION_BYTES, JOINED_BYTES = 256_000_000, 100_000_000


async def read(bucket, size_bytes):
    """Yield the megabytes a second and the GETs for a gigabyte, of Fetch and of a native consumer."""
    async with kafka.service_on(bucket) as service:
        frame = next(iter(kafka.requests_of(catch_up.VALUE_BYTES, catch_up.RECORDS)))
        for _ in range(size_bytes // (catch_up.VALUE_BYTES * catch_up.RECORDS)):
            await service.producer.send(frame)
        await asyncio.sleep(600)
        partition = (await service.native.open_channel(kafka.TOPIC)).partition(0)
        found, now = [], asyncio.get_running_loop().time
        for reading in (
            partial(catch_up._fetch_all, service),
            partial(catch_up.read_natively, partition),
        ):
            await asyncio.sleep(40)
            before, began_s = bucket.traffic(), now()
            read_bytes = await reading()
            gets = (bucket.traffic() - before).requests["get"]
            found.append((read_bytes / 1e6 / (now() - began_s), gets * 1e9 / read_bytes))
        return found


def measure(slice_bytes, size_bytes=PARTITION_BYTES, **changes):
    usual = kafka.settings_for
    changes = {"archive_built_bytes": slice_bytes, "archive_slice_bytes": JOINED_BYTES} | changes
    with patch.object(kafka, "settings_for", lambda store: replace(usual(store), **changes)):
        return run_model(partial(read, size_bytes=size_bytes))


if __name__ == "__main__":
    for size in (256 << 10, 750_000, 6_000_000):
        figures = (f"{mb_s:5.0f} MB/s, {gets:5.0f} GETs a GB" for mb_s, gets in measure(size))
        print(f"slices of {size:9,} bytes: Kafka " + "; native ".join(figures), flush=True)
