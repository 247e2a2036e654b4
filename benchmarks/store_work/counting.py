"""Counts what a service with default settings asks of its stores under a load, on virtual time."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack, ExitStack
from unittest.mock import patch

from tests.kit.sim.stores import run_on_stores

from woodpecker.log.metadata.memory import MemoryMetadata
from woodpecker.log.rules.disk_space import DiskSpace, headroom_of
from woodpecker.log.rules.ids import Kind
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.streaming import Standalone

MESSAGE = random.Random(0).randbytes(200_000)
PARTITIONS = 4
REQUESTS = {
    MemoryObjectStore: {
        "create": "writes", "replace": "writes", "write_stream": "writes", "get": "reads",
        "head": "reads", "list": "lists", "delete": "deletes", "clock_ms": "reads",
    },
    MemoryMetadata: {
        "put": "metadata writes", "remove": "metadata writes", "get": "metadata reads",
        "list": "metadata reads",
    },
}  # fmt: skip
# The mode, and the free space of the store's disk, which a bucket does not have.
CASES = {
    "bucket": (Kind.OBJECT, None),
    "bucket with journals": (Kind.QUORUM, None),
    "large disk": (Kind.FILE, 100 * 10**9),
}


class SteadyDisk:
    """The port ``Disks``, for a disk on which others give up what the store takes."""

    def __init__(self, free_bytes, counts):
        self._free_bytes, self._counts = free_bytes, counts

    def name_of(self, storage):
        return "/disk"

    async def measure(self, storage):
        self._counts["looks at the free space"] += 1
        total_bytes = 2 * self._free_bytes
        return DiskSpace(
            total_bytes=total_bytes,
            free_bytes=self._free_bytes,
            headroom_bytes=headroom_of(total_bytes),
        )

    async def set_aside(self, storage, size_bytes):
        self._counts["bytes set aside"] += size_bytes


def _watch(stack, counts):
    def wrap(owner, name, count):
        call = getattr(owner, name)

        def counted(*arguments, **options):
            count(*arguments)
            return call(*arguments, **options)

        stack.enter_context(patch.object(owner, name, counted))

    async def get(*arguments, call=MemoryObjectStore.get, **options):
        found = await call(*arguments, **options)
        counts["bytes read"] += len(found[0])
        return found

    stack.enter_context(patch.object(MemoryObjectStore, "get", get))
    wrap(MemoryBucket, "put", lambda *given: counts.update({"bytes written": len(given[2])}))
    for owner, names in REQUESTS.items():
        for name, kind in names.items():
            wrap(owner, name, lambda *_, kind=kind: counts.update([kind]))


async def _write(client, name, seconds, bytes_s, **options):
    channel = await client.create_channel(name, partitions=PARTITIONS, **options)
    now = asyncio.get_running_loop().time
    async with AsyncExitStack() as stack:
        producers = [
            await stack.enter_async_context(channel.partition(number).producer())
            for number in range(PARTITIONS)
        ]
        began_s = now()
        for number in range(seconds * bytes_s // len(MESSAGE)):
            await asyncio.sleep(began_s + number * len(MESSAGE) / bytes_s - now())
            await producers[number % PARTITIONS].send(MESSAGE, key=b"%d" % (number % 200))


def count_work(mode, free_bytes, seconds, bytes_s):
    """Write to three topics with a size limit, an age limit and compaction, and then rest as long."""
    counts, each_bytes_s = Counter(), bytes_s // 3
    topics = {
        "size": {"retention_bytes": seconds * each_bytes_s // 3 // PARTITIONS},
        "age": {"retention_age_s": seconds // 3},
        "keys": {"compact": True},
    }

    async def main(stores):
        async with stores.connect() as store:
            if free_bytes:
                store.environment.disks = SteadyDisk(free_bytes, counts)
            async with Standalone(store) as service, service.connect() as client:
                async with asyncio.TaskGroup() as group:
                    for name, options in topics.items():
                        group.create_task(_write(client, name, seconds, each_bytes_s, **options))
                await asyncio.sleep(seconds)
        counts["journal syncs"] = sum(node.disk.syncs for node in stores.fleet.nodes)

    with ExitStack() as stack:
        _watch(stack, counts)
        run_on_stores(mode, main)
    return +counts
