"""The values that programs may have pickled, such as a job in a task queue or a saved position.

With the source of a release on the path, ``python tests/compatibility/golden/pickles.py COMMIT`` records them in
``pickles-COMMIT.json``. Each pickle stands beside the attributes that the release itself read from it.
"""

from __future__ import annotations

import asyncio
import base64
import json
import pickle
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import woodpecker as wp
from woodpecker import streaming


def attributes(value):
    found = {name: getattr(value, name) for name in dir(value) if not name.startswith("_")}
    return {name: repr(one) for name, one in found.items() if not callable(one)}


async def of_logs(store):
    log = await store.create_log("plain")
    async with await log.open_writer() as writer:
        await writer.append_many([wp.Entry(b"entry", headers={"a": "b"})])
    entries = [entry async for entry in log.read(0, end=1)]
    return entries + [batch async for batch in log.read_batches(0, end=1)]


async def of_channels(client):
    channel = await client.create_channel("jobs")
    async with channel.producer("shop") as producer:
        values = [await producer.send(b"job", type="t", properties={"a": "b"})]
    values += [streaming.Where(type="t"), streaming.Tick(7), streaming.TickSignal(7)]
    async with channel.subscribe("plain") as plain:
        values.append(await anext(plain))
    if hasattr(streaming, "Lag"):
        values += [await channel.lag("plain"), *await channel.subscriptions()]
    if hasattr(streaming, "SharedMessage"):
        async with channel.subscribe("queue", shared=True, dead_letters="failed") as jobs:
            values.append(await anext(jobs))
        values += [await channel.describe_queue("queue"), await channel.redrive("queue")]
        values.append(streaming.Compaction())
    if hasattr(streaming, "ChannelTrim"):
        values.append(await channel.trim(0))
    if hasattr(streaming, "Appended"):
        values.append(streaming.Appended(rows=2, files=1, commits=1))
    return values


async def recorded(directory):
    async with (
        wp.connect(f"file://{directory}") as store,
        streaming.Standalone(store) as service,
        service.connect() as client,
    ):
        values = [*await of_logs(store), *await of_channels(client)]
    found = {}
    for value in values:
        # Early releases could not pickle everything, or not load it again.
        with suppress(TypeError, AttributeError):
            stored = pickle.dumps(value)
            found[type(value).__name__] = {
                "pickle": base64.b64encode(stored).decode(),
                "attributes": attributes(pickle.loads(stored)),
            }
    return found


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        text = json.dumps(asyncio.run(recorded(scratch)), indent=1)
    Path(__file__).with_name(f"pickles-{sys.argv[1]}.json").write_text(text + "\n")
