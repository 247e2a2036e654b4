"""Random histories of a store and a place, in each of which one object may be damaged or removed.

``python -m tests.property.backup_histories FIRST COUNT`` prints the rule that each failing seed
breaks.
"""

import asyncio
import logging
import random
import sys
from contextlib import asynccontextmanager, suppress

from tests.kit.faulty import Faults
from tests.unit.tools.backup.place_kit import Site, Watched, ignore

import woodpecker as wp
from woodpecker.app import client
from woodpecker.log.storage.memory import MemoryBucket, MemoryObjectStore
from woodpecker.observability.base import SILENT
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time
from woodpecker.tools import backup
from woodpecker.tools.backup.upkeep import mark_damage

URL, LOGS, CHANNELS = "s3://bucket/wal", ("a", "b", "c"), ("orders", "other")
STEPS, ARCHIVED_S = 12, 300
LOST_MESSAGES = "a good backup does not restore its channels"
LOST_ENTRIES = "a good backup lacks entries of a plain log"
LOST_BACKUP = "a pruning removes the last good backup"
LOST_TO_COPY = "a copy of the store displaces the original's backups"


class Broken(AssertionError):
    """Its first argument is the rule."""


class Gated(Faults):
    """Holds all requests while ``is_open`` is clear. It closes by itself at request ``closes_at``."""

    def __init__(self, runtime, closes_at=-1):
        super().__init__(runtime)
        self.closes_at, self.is_open, self.is_waiting = closes_at, asyncio.Event(), asyncio.Event()
        self.is_open.set()

    async def around(self, op, key, request):
        if len(self.requests) == self.closes_at:
            self.closes_at = -1
            self.is_open.clear()
        if not self.is_open.is_set():
            self.is_waiting.set()
            await self.is_open.wait()
        return await super().around(op, key, request)


class History:
    """``logs`` and ``channels`` are what was acknowledged, and ``expected`` that at each backup."""

    def __init__(self, seed):
        self.chance, self.runtime = random.Random(seed), VirtualRuntime(seed)
        self.bucket, self.site = MemoryBucket(), Site(self.runtime, None, None)
        self.logs, self.channels = {}, {name: [] for name in CHANNELS}
        self.expected, self.excused, self.told = {}, [], []
        self.harm = self.chance.choice(["", "place", "place", "store", "store"])
        self.is_store_harmed = self.is_place_harmed = self.has_lost_a_record = False
        self.store = self.user = None

    def connect(self, bucket, url=URL, faults=None, *, background=False):
        objects = Watched(MemoryObjectStore(bucket, self.runtime), faults or Faults(self.runtime))
        return client.connect_through(
            objects, url, runtime=self.runtime, background=background, observer=SILENT
        )

    async def run(self):
        async with (
            self.connect(self.bucket, background=True) as self.store,
            self.serving(self.store) as self.user,
        ):
            for name in CHANNELS:
                await self.user.create_channel(name, partitions=4)
            for step in (self.write, self.write, self.wait, self.back_up):
                await step()
            for _ in range(STEPS):
                steps = [self.write, self.wait, self.back_up, self.back_up, self.prune, self.change]
                step = self.chance.choice(
                    [*steps, self.change, self.damage, self.verify, self.back_up_a_copy]
                )
                self.told.append(step.__name__)
                await step()
            await self.back_up()
            await self.prune()
        await self.verify()
        await self.check_listed(await self.names())

    @asynccontextmanager
    async def serving(self, store):
        async with Standalone(store) as service, service.connect() as user:
            yield user

    # --- what the owner of the store does ---

    async def write(self):
        if self.is_store_harmed:
            return
        for name in LOGS:
            payloads, log = self.site.payloads(3), await self.store.create_log(name, exist_ok=True)
            async with await log.open_writer() as writer:
                seqs = await writer.append_many(payloads)
            self.logs[name] = self.logs.get(name, {}) | dict(zip(seqs, payloads, strict=True))
        for name in CHANNELS:
            payloads = self.site.payloads(4)
            async with (await self.user.open_channel(name)).producer() as producer:
                for payload in payloads:
                    await producer.send(payload)
            self.channels[name] = sorted(self.channels[name] + payloads)

    async def wait(self):
        await asyncio.sleep(ARCHIVED_S)

    async def change(self):
        """Trim or delete a plain log."""
        if self.is_store_harmed or not self.logs:
            return
        name = self.chance.choice(sorted(self.logs))
        if self.chance.random() < 0.3:
            await self.store.delete_log(name)
            del self.logs[name]
            return
        log = await self.store.open_log(name)
        await log.trim(await log.tail(), force=self.chance.random() >= 0.5)
        await self.store.run_background(name)
        earliest = await log.earliest()
        self.logs[name] = {seq: one for seq, one in self.logs[name].items() if seq >= earliest}

    async def damage(self):
        """Choose a kind of object first, so that the rare kinds are met too."""
        harm, self.harm = self.harm, ""
        if not harm:
            return
        bucket = self.bucket if harm == "store" else self.site.bucket
        kinds = {}
        for key in sorted(bucket.objects):
            kinds.setdefault(_kind_of(key), []).append(key)
        favoured = ["archive"] * len(kinds) if harm == "store" else ["data"] * len(kinds)
        kind = self.chance.choice([*kinds, *(one for one in favoured[::2] if one in kinds)])
        key = self.chance.choice(kinds[kind])
        data = bytearray(bucket.objects[key].data)
        if data and self.chance.random() < 0.6:
            data[self.chance.randrange(len(data))] ^= 1
            bucket.put(key, bytes(data), 0)
        else:
            del bucket.objects[key]
            self.has_lost_a_record = harm == "store" and key.startswith(("meta/", "stream/"))
        self.is_store_harmed, self.is_place_harmed = harm == "store", harm == "place"
        self.told.append(f"{'changed' if key in bucket.objects else 'removed'} {key}")

    # --- backups ---

    async def back_up(self):
        state, faults = (dict(self.logs), dict(self.channels)), Gated(self.runtime)
        before, copied = set(await self.names()), iter(range(self.chance.randrange(3)))

        def told(*_):
            if next(copied, None) is None and not faults.is_waiting.is_set():
                faults.is_open.clear()

        async def work():
            async with self.connect(self.bucket, faults=faults) as store:
                await backup.back_up_to(store, self.site.place(), told)

        await self.beside(work(), faults, [self.change, self.damage, self.prune])
        for name in set(await self.names()) - before:
            self.expected[name] = state
            # Without its record, the store itself no longer has a log or a channel.
            self.excused += [name] if self.has_lost_a_record else []
            # Most backups are pruned before the end. Damage to the place is known only later.
            if not self.is_place_harmed:
                await self.check_listed([name])

    async def back_up_a_copy(self):
        copy, own = MemoryBucket(), await self.restorable()
        copy.objects.update(self.bucket.objects)
        with suppress(wp.WoodpeckerError):
            async with self.connect(copy, "s3://bucket/staging") as store:
                await store.create_log("staging")
                for _ in range(2):
                    await backup.back_up_to(store, self.site.place(), ignore)
            await backup.prune(self.site.place(), keep=2)
        if own and not await self.restorable():
            raise Broken(LOST_TO_COPY, self.told)

    async def prune(self):
        before, faults = await self.restorable(), Gated(self.runtime, self.chance.randrange(40))
        could_harm = self.harm
        pruning = backup.prune(self.site.place(faults), keep=self.chance.choice((1, 1, 2)))
        await self.beside(pruning, faults, [self.damage])
        # Damage that comes after the pruning has read an object is not the pruning's fault.
        if before and (could_harm in (self.harm, "store")) and not await self.restorable():
            raise Broken(LOST_BACKUP, self.told)

    async def verify(self):
        with suppress(wp.WoodpeckerError):
            await mark_damage(self.site.place(), await backup.verify(self.site.place()))

    async def beside(self, work, faults, others):
        """Run a command, and one of the other steps when ``faults`` stops it."""
        task, waiting = asyncio.ensure_future(work), asyncio.ensure_future(faults.is_waiting.wait())
        await asyncio.wait([task, waiting], return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if not task.done():
            other = self.chance.choice(others)
            self.told.append(f"meanwhile {other.__name__}")
            await other()
        faults.is_open.set()
        with suppress(wp.WoodpeckerError):
            await task

    # --- checks ---

    async def names(self):
        with suppress(wp.WoodpeckerError):
            return await self.site.names()
        return []

    async def check_listed(self, names):
        names = set(names).difference(self.excused)
        for one in await self.listed_as_good() if names else ():
            if one.name in names and (rule := await self.fault_of(one)):
                raise Broken(rule, one.name, self.told)

    async def listed_as_good(self):
        place = self.site.place()
        finished = (await place.newest()).catalog.finished
        damaged = await place.damaged(finished)
        return [one for one in finished if one.name not in damaged and not one.lacks]

    async def restorable(self):
        """Return whether any backup of the original really restores."""
        for name in reversed(await self.names()):
            if self.expected.get(name) and not await self.fault_of(
                await self.site.place().find(name)
            ):
                return True
        return False

    async def fault_of(self, chosen):
        """Restore a backup, and return the rule that it breaks."""
        if not self.expected.get(chosen.name):
            return None
        logs, channels = self.expected[chosen.name]
        try:
            async with self.site.restored(chosen.name) as copy:
                found = {
                    name: {
                        one.seq: bytes(one.payload)
                        async for one in (await copy.open_log(name)).read()
                    }
                    for name in await copy.list_logs()
                    if name in LOGS
                }
                if found != logs:
                    return LOST_ENTRIES
                async with self.serving(copy) as user:
                    for name, payloads in channels.items():
                        messages = (await user.open_channel(name)).consume(end="tail")
                        if sorted([bytes(one.payload) async for one in messages]) != payloads:
                            return LOST_MESSAGES
        except wp.WoodpeckerError:
            return LOST_MESSAGES
        return None


def _kind_of(key):
    named = (
        one
        for one in ("archive", "checkpoints", "offsets", "meta", "stream", "catalog", "data")
        if f"{one}/" in key
    )
    return next(named, "other")


@on_virtual_time
async def run(seed):
    """Raises: Broken."""
    await History(seed).run()


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    first, count = map(int, sys.argv[1:])
    for number in range(first, first + count):
        try:
            run(number)
        except Broken as broken:
            sys.stdout.write(f"{number}: {'; '.join(map(str, broken.args))}\n")
