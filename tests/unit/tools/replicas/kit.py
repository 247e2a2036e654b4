"""A trimmed channel whose replica has snapshots with real parts, in a store that has a place."""

import json
import random
from contextlib import asynccontextmanager

from tests.unit.tools.backup.kit import Address
from tests.unit.tools.backup.place_kit import Site, ignore
from tests.unit.tools.repair.kit import Store

import woodpecker as wp
from woodpecker.app.replica_checks import verify_replicas
from woodpecker.app.stored_replicas import HiddenLogReader
from woodpecker.streaming.codec.records import VCHANNELS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.testing.virtual import VirtualRuntime
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.restoring import Choices
from woodpecker.tools.backup.sources import open_backup

# A smaller state would fit into its head.
BALLAST = random.Random(1).randbytes(300_000)


class State:
    def __init__(self):
        self.seen = []

    def apply(self, messages):
        self.seen += [message.payload.decode() for message in messages]

    def save(self, file):
        file.write(BALLAST + json.dumps(self.seen).encode())

    def load(self, file):
        assert file.read(len(BALLAST)) == BALLAST
        self.seen = json.loads(file.read())


class Database(Store):
    """A store, and while it is ``running`` its service. ``log`` is the replicas' ``snapshots=``."""

    def __init__(self, store, place=None, log=None):
        super().__init__(store)
        self.site, self.log, self.native = place, log, None

    @asynccontextmanager
    async def running(self):
        address = Address(self.client)
        async with address.serving(self.client), address.connect() as self.native:
            yield self

    async def replica(self, state, channel="rows", partition=None, **options):
        opened = await self.native.open_channel(channel)
        followed = opened if partition is None else opened.partition(partition)
        uses = {"name": "state", "load": state.load, "snapshots": self.log}
        return await followed.replica(state.apply, **(uses | options))

    async def send(self, letter, channel="rows"):
        opened = await self.native.create_channel(channel, partitions=2, exist_ok=True)
        for number in range(opened.partitions):
            async with opened.partition(number).producer() as producer:
                await producer.send(letter.encode())

    async def save(self, letters, channel="rows", **options):
        """Write each letter to both partitions, and save a snapshot after it."""
        await self.native.create_channel(channel, partitions=2, exist_ok=True)
        state = State()
        options = {"save": state.save, "trim": True} | options
        async with await self.replica(state, channel, **options) as replica:
            for letter in letters:
                await self.send(letter, channel)
                await replica.catch_up()
                await replica.snapshot()

    async def state(self, channel="rows", **options):
        """Start a new replica, and return the letters that it has from every partition."""
        async with await self.replica(state := State(), channel, **options):
            letters = sorted(set(state.seen))
            assert len(set(map(state.seen.count, letters))) == 1, state.seen
            return "".join(letters)

    async def left(self, channel="rows"):
        opened = await self.native.open_channel(channel)
        return "".join(sorted({one.payload.decode() async for one in opened.consume(end="tail")}))

    async def partitions(self, channel="rows"):
        found = await StreamRecords(self.records, self.env.runtime).all(VCHANNELS)
        return [one.record for name, one in sorted(found.items()) if name.split(":")[0] == channel]

    async def hidden(self, channel="rows"):
        return await HiddenLogReader.find(self.env, (await self.partitions(channel))[0].vcid)

    async def record(self, channel="rows"):
        (record,) = await (await self.hidden(channel)).records()
        return record

    async def numbers(self, channel="rows"):
        return [one.number for one in (await self.record(channel)).snapshots]

    async def verify(self, channel="rows"):
        checked = await verify_replicas(self.env, await self.partitions(channel))
        return [[one.seq for one in group] for group in (checked.intact, checked.damaged)]

    async def stored(self):
        """Return the keys of all heads and parts in the store."""
        return sorted(one.key for one in await self.listed("/woodpecker.replicas/"))

    async def key_of(self, number, end="000000"):
        (key,) = [k for k in await self.stored() if f"/{number:020}-" in k and k.endswith(end)]
        return key

    async def bring_back(self, new="rows", old="rows", source=None, **choices):
        if source is None:
            place = self.site.place()
            source = await open_backup(place, await place.find((await self.site.names())[-1]))
        parts, service = Parts(channels={new: old}), self.native.environment
        await restore_parts(self.client, service, source, parts, ignore, Choices(**choices))

    @asynccontextmanager
    async def restored(self, name=None, **options):
        async with self.site.restored(name, **options) as store:
            has_log = self.log is not None and await store.log_exists("saved")
            yield Database(store, log=await store.open_log("saved") if has_log else None)


@asynccontextmanager
async def stopped(where="hidden"):
    """``where`` is "hidden", or "log" for parts in the user's log "saved"."""
    async with wp.connect("memory://", runtime=VirtualRuntime(1), background=False) as store:
        here = Site(store.environment.runtime, store, None)
        log = await here.store.create_log("saved") if where == "log" else None
        yield Database(here.store, here, log)


@asynccontextmanager
async def database(where="hidden"):
    async with stopped(where) as db, db.running():
        yield db
