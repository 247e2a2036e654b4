"""A store and a place in memory, whose requests a test can count, stop and interleave."""

import asyncio
import random
from contextlib import asynccontextmanager

from tests.kit.faulty import Faults, FaultyObjectStore

from woodpecker.app import client
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.testing.virtual import VirtualRuntime
from woodpecker.tools import backup
from woodpecker.tools.backup.place import BackupRepository
from woodpecker.tools.backup.restoring import Choices, restore_all
from woodpecker.tools.backup.sources import open_backup


class Watched(FaultyObjectStore):
    """Counts the bytes of each direction, and lets streams meet faults too."""

    read_bytes = sent_bytes = 0

    async def get(self, key, **part):
        data, info = await super().get(key, **part)
        self.read_bytes += len(data)
        return data, info

    async def write_stream(self, key, parts):
        data = b"".join([part async for part in parts])
        self.sent_bytes += len(data)

        async def again():
            yield data

        return await self.faults.around("put", key, lambda: self.inner.write_stream(key, again()))


class Stopping(Faults):
    """Holds request number ``at`` and all later ones until ``gate`` is set."""

    def __init__(self, runtime, at):
        super().__init__(runtime)
        self.at, self.reached = at, asyncio.Event()

    async def around(self, op, key, request):
        if len(self.requests) >= self.at:
            self.reached.set()
            await self.gate.wait()
        return await super().around(op, key, request)


class Site:
    """One store with its client, and one place."""

    def __init__(self, runtime, store, source):
        self.runtime, self.store, self.source = runtime, store, source
        self.bucket = MemoryBucket()
        self.expected = {}  # by the name of a backup, the entries of each log
        self._chance = random.Random(1)

    def place(self, faults=None):
        """The place as another process sees it."""
        inner = MemoryObjectStore(self.bucket, self.runtime, name="place")
        return BackupRepository(Watched(inner, faults or Faults(self.runtime)), self.runtime)

    def payloads(self, count, size=1000):
        return [self._chance.randbytes(size) for _ in range(count)]

    async def append(self, name, count, size=1000):
        """Append one segment to a log."""
        log = await self.store.create_log(name, exist_ok=True)
        async with await log.open_writer() as writer:
            for payload in self.payloads(count, size):
                await writer.append(payload)
        return log

    async def back_up(self, place=None, **options):
        return await backup.back_up_to(self.store, place or self.place(), ignore, **options)

    async def remembered(self):
        """Back up, and remember what the backup must hold."""
        entries = await entries_of(self.store)
        made = await self.back_up()
        self.expected[made.name] = entries
        return made

    @asynccontextmanager
    async def restored(self, name=None, *, accepts_loss=False):
        place = self.place()
        async with client.connect("memory://", runtime=self.runtime, background=False) as store:
            source = await open_backup(place, await place.find(name))
            await restore_all(store, source, ignore, Choices(accepts_loss=accepts_loss))
            yield store

    async def names(self):
        return [one.name for one in (await self.place().newest()).catalog.finished]

    async def check_all(self):
        """Every listed backup restores to what it was made of, or else to the store as it is."""
        now = await entries_of(self.store)
        for name in await self.names():
            async with self.restored(name) as copy:
                assert await entries_of(copy) == self.expected.get(name, now), name

    def chunks(self):
        return sorted(key for key in self.bucket.objects if key.startswith("data/"))

    def lose(self, key):
        del self.bucket.objects[key]

    def damage(self, key):
        data = self.bucket.objects[key].data
        self.bucket.put(key, data[:-3] + bytes([data[-3] ^ 1]) + data[-2:], 0)


@asynccontextmanager
async def site(runtime=None, *, background=False):
    runtime = runtime or VirtualRuntime(1)
    source = Watched(MemoryObjectStore(runtime=runtime), Faults(runtime))
    store = client.connect_through(
        source, "s3://bucket/wal", runtime=runtime, background=background, observer=SILENT
    )
    async with store:
        yield Site(runtime, store, source)


async def entries_of(store, *names):
    found = {}
    for name in names or await store.list_logs():
        log = await store.open_log(name)
        found[name] = [(entry.seq, bytes(entry.payload)) async for entry in log.read()]
        found[name] += [
            (o.name, bytes(await log.objects.get(o.name))) for o in await log.objects.list()
        ]
    return found


def ignore(*_):
    pass
