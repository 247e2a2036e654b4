"""Cuts the power, and kills a server, while large objects are written past the page cache."""

import asyncio
from contextlib import suppress
from itertools import count

from tests import large_objects
from tests.faults.power.machine import SETTINGS, on_a_machine
from tests.faults.power.scenarios import CUTS
from tests.kit.rig.history import label_of
from tests.kit.rig.load import Load
from tests.kit.rig.plan import ORDERS

from woodpecker.errors import WoodpeckerError
from woodpecker.log.storage.local import LARGE_BYTES
from woodpecker.log.storage.local_files import TEMP_PREFIX

# An object takes about this many flushes, so cuts meet each of its steps.
OBJECT_FLUSHES = 30
# Rounds write objects of several megabytes, and joins stream larger ones.
ARCHIVE = {
    "archive_link_bytes": 0,
    "archive_interval_ms": 3_000,
    "archive_unjoined_slices": 0,
    "archive_built_bytes": 4 << 20,
    "archive_slice_bytes": 12 << 20,
}
PLAN = {"partitions": 2, "logs": 1, "sizes": (10, 700, 500_000)}


class Writers:
    """Two tasks that write objects until the disk fails."""

    def __init__(self, path):
        self.path, self.written = path, []
        self._numbers, self._tasks = count(), []

    def start(self):
        self._tasks = [asyncio.create_task(self._write()) for _ in range(2)]

    async def _write(self):
        with suppress(WoodpeckerError):
            async with large_objects.store_at(self.path) as store:
                while True:
                    await large_objects.write(store, number := next(self._numbers))
                    self.written.append(number)

    async def kill(self):
        await asyncio.gather(*self._tasks)


@on_a_machine(CUTS, has_cluster=False)
async def power_objects(run, machine, cuts):
    """Cut the power under large objects. Those with a name are whole, with their exact length."""
    writers = Writers(machine.add_disk().path / "new/store")
    machine.programs.append(writers)
    for number in range(cuts):
        writers.written.clear()
        writers.start()
        await run.until(lambda: writers.written, "an object is written", poll_s=0.001)
        # Right after an acknowledgement, a missing sync shows best.
        await machine.cut(flushes=run.rng.randint(1, OBJECT_FLUSHES) if number % 2 else 0)
        async with large_objects.store_at(writers.path) as store:
            found = await large_objects.check(store, writers.written)
            await store.delete([large_objects.key_of(one) for one in found])
        run.say(f"  {len(found)} objects are whole")


def _sizes_in(store, pattern):
    for path in store.rglob(pattern):
        with suppress(FileNotFoundError):
            if "archive" in path.parts[len(store.parts) :]:
                yield path, path.stat().st_size


async def _until_a_large_write(run, store):
    old = {path for path, _ in _sizes_in(store, f"{TEMP_PREFIX}*")}

    def is_under_way():
        found = _sizes_in(store, f"{TEMP_PREFIX}*")
        return any(size_bytes >= 1 << 20 and path not in old for path, size_bytes in found)

    await run.until(is_under_way, "a large archive object is being written", poll_s=0.01)


async def _read_slowly(run, load):
    """Read from the archive beside the load, and compare the messages only at the end."""
    kept = []
    async with load.connect() as client:
        async for message in (await client.open_channel(ORDERS)).consume(end="tail"):
            kept.append(message.payload)
            await asyncio.sleep(0.01)
    damaged = [one.name for one in map(label_of, kept) if one.name.startswith("damaged")]
    run.check(kept and not damaged, f"a slow consumer gets whole messages: {damaged}", "loss")


@on_a_machine(CUTS)
async def power_archive(run, machine, cuts):
    """Kill a server, and cut its power, while it writes large archive objects."""
    store = machine.add_disk().path / "new/store"
    server = await machine.server(store, settings=SETTINGS | ARCHIVE).start()
    load = await Load(run, server.brokers, server.addresses, **PLAN).start()
    await run.until(
        lambda: any(size_bytes > LARGE_BYTES for _, size_bytes in _sizes_in(store, "[!.]*")),
        "the archive has a large object",
    )
    await _until_a_large_write(run, store)
    async with run.fault("a kill"):
        await server.kill()
        await server.start()
    await _read_slowly(run, load)
    for number in range(cuts):
        if number:
            await load.start()
        await _until_a_large_write(run, store)
        await machine.cut(flushes=run.rng.randint(1, 10))
        await server.start()
        await load.check()
        run.say("  nothing is lost")
    await server.command("channel", "verify", ORDERS)
