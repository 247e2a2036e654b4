"""Several processes on one directory store: every number is won once, kills lose nothing answered."""

import asyncio
import sys

from tests.processes import running_async

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.storage.local import LocalObjectStore

COUNTER = """
import asyncio, sys
from woodpecker.errors import AlreadyExists, Conflict, OutcomeUnknown
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.storage.local import LocalObjectStore

async def main(root, name):
    store = LocalObjectStore(root, SystemRuntime())
    try:
        await store.create("meta/count", b"")
    except AlreadyExists:
        pass
    number = 0
    while True:
        data, info = await store.get("meta/count")
        mark = f"{name}:{number} ".encode()
        try:
            await store.replace("meta/count", bytes(data)[-4000:] + mark, etag=info.etag)
        except (Conflict, OutcomeUnknown):
            if mark not in bytes((await store.get("meta/count"))[0]):
                continue
        await store.create(f"done/{name}/{number:06}", mark)
        print(number, flush=True)
        number += 1

asyncio.run(main(*sys.argv[1:]))
"""


async def test_rivals_killed_at_any_time_lose_nothing_they_reported(tmp_path):
    root = tmp_path / "root"

    async def rival(name, reports):
        async with running_async([sys.executable, "-c", COUNTER, root, name]) as process:
            reported = [int(await process.stdout.readline()) for _ in range(reports)]
            process.kill()
            rest, _ = await process.communicate()
        return name, len(reported) + rest.count(b"\n")

    done = await asyncio.gather(*(rival(f"p{n}", 15 + 7 * n) for n in range(4)))
    store = LocalObjectStore(root, SystemRuntime())
    history = bytes((await store.get("meta/count"))[0]).split()
    for name, reported in done:
        keys = [i.key async for page in store.list(f"done/{name}/") for i in page]
        assert keys[:reported] == [f"done/{name}/{number:06}" for number in range(reported)]
        mine = [mark for mark in history if mark.startswith(name.encode() + b":")]
        assert mine == [f"{name}:{number}".encode() for number in range(len(mine))]
        assert len(mine) >= reported
    await store.close()
