"""A whole service on a disk in memory, at 1/128 of all sizes and with the default times.

In modes file and quorum, the open segments lie elsewhere, and sealing copies them to the disk.
"""

import asyncio
import errno
import random
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from unittest.mock import patch

from tests.kit.sim.stores import run_on_stores

import woodpecker as wp
from woodpecker.log.rules import disk_space
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming import Standalone, standalone
from woodpecker.testing.sim.loop import Process

SCALE = 128
MB = 1_000_000 // SCALE
LEAST_DISK_BYTES = 2000 * MB
AMPLE_BYTES = 5 * LEAST_DISK_BYTES
SEGMENT_BYTES = (256 << 20) // SCALE
MESSAGE_BYTES = 20_000
SIZES = (
    "archive_object_bytes", "archive_slice_bytes", "archive_built_bytes", "archive_block_bytes",
    "archive_apart_bytes", "free_roll_bytes", "checkpoint_bytes", "tail_bytes",
    "archive_link_bytes", "archive_link_round_bytes",
)  # fmt: skip
NOISE = random.Random(0).randbytes(MESSAGE_BYTES)
PATIENCE_S = 5


class Disk(dict):
    """The objects of a bucket, which refuses those that do not fit. It is also the port ``Disks``."""

    def __init__(self, total_bytes):
        super().__init__()
        self.links, self._names = 0, Counter()
        self.total_bytes, self.used_bytes, self.others_bytes, self.aside_bytes = (
            total_bytes,
            0,
            0,
            0,
        )

    @property
    def free_bytes(self):
        return self.total_bytes - self.used_bytes - self.others_bytes - self.aside_bytes

    def __setitem__(self, key, stored):
        if len(stored.data) > self.free_bytes:
            raise wp.Unavailable(f"{key}: no space") from OSError(errno.ENOSPC, "no space")
        self.pop(key, None)
        self.used_bytes += len(stored.data)
        self._names[stored.etag] += 1
        super().__setitem__(key, stored)

    def setdefault(self, key, stored):
        """A link takes no space."""
        if key not in self:
            self.links += 1
            self._names[stored.etag] += 1
        return super().setdefault(key, stored)

    def pop(self, key, default):
        if stored := self.get(key):
            self._names[stored.etag] -= 1
            self.used_bytes -= 0 if self._names[stored.etag] else len(stored.data)
        return super().pop(key, default)

    def name_of(self, storage):
        return "/disk"

    async def measure(self, storage):
        headroom_bytes = disk_space.headroom_of(self.total_bytes * SCALE) // SCALE
        return DiskSpace(
            total_bytes=self.total_bytes,
            free_bytes=self.free_bytes,
            headroom_bytes=headroom_bytes,
            aside_bytes=self.aside_bytes,
        )

    async def set_aside(self, storage, size_bytes):
        self.aside_bytes = min(size_bytes, self.aside_bytes + self.free_bytes)


@dataclass
class Topic:
    """A channel that retains ``kept_bytes`` by its size, age or keys, or without a ``limit`` all.

    Attributes:
        acked: by the number of each acknowledged message, when it was sent.
    """

    name: str
    limit: str | None
    kept_bytes: int
    bytes_s: int
    partitions: int = 1
    acked: dict[int, float] = field(default_factory=dict)
    sent: int = 0
    longest_s: float = 0.0

    @property
    def options(self):
        return {
            "size": {"retention_bytes": self.kept_bytes // self.partitions},
            "age": {"retention_age_s": max(self.kept_bytes // self.bytes_s, 1)},
            "keys": {"compact": True},
            None: {},
        }[self.limit] | {"partitions": self.partitions}

    def key_of(self, number):
        """Return a key that has always the same partition."""
        keys = max(self.kept_bytes // MESSAGE_BYTES // self.partitions, 1) * self.partitions
        return number % keys

    async def produce(self, client):
        """Write at the topic's rate, until cancelled."""
        channel, now = await client.open_channel(self.name), asyncio.get_running_loop().time
        async with AsyncExitStack() as stack:
            producers = [
                await stack.enter_async_context(channel.partition(number).producer())
                for number in range(self.partitions)
            ]
            while True:
                number, self.sent, began_s = self.sent, self.sent + 1, now()
                producer = producers[number % self.partitions]
                await producer.send(payload_of(number), key=b"%d" % self.key_of(number))
                self.acked[number], self.longest_s = began_s, max(self.longest_s, now() - began_s)
                await asyncio.sleep(began_s + MESSAGE_BYTES / self.bytes_s - now())

    async def read(self, client, partition, pause_s=0.0):
        """Return the numbers of a partition's messages, after checking their bytes and order."""
        numbers, channel = [], await client.open_channel(self.name)
        async for message in channel.partition(partition).consume(end="tail"):
            numbers.append(int(message.payload[:8]))
            assert message.payload == payload_of(numbers[-1])
            await asyncio.sleep(pause_s)
        assert numbers == sorted(set(numbers))
        return numbers

    async def check(self, client, pause_s=0.0):
        """Check that every partition has all that its limit must keep, without a gap."""
        for partition in range(self.partitions):
            acked = [one for one in self.acked if one % self.partitions == partition]
            found = await self.read(client, partition, pause_s)
            lost = set(acked) - set(found)
            if self.limit == "keys":
                newest = {self.key_of(one): one for one in sorted({*self.acked, *found})}
                lost &= set(newest.values())
            elif self.limit == "age":
                age_s = self.options["retention_age_s"]
                oldest_s = asyncio.get_running_loop().time() - age_s
                first = min(found, default=self.sent)
                lost = {one for one in lost if one > first or self.acked[one] > oldest_s}
            elif self.limit == "size":
                # The limit also counts each message's key and overhead.
                enough = self.options["retention_bytes"] // (MESSAGE_BYTES + 100)
                lost = {one for one in lost if len(found) < enough or one > found[0]}
            assert not lost, f"{self.name} has lost {sorted(lost)[:5]} of partition {partition}"


def payload_of(number):
    return b"%08d" % number + NOISE[8:]


class Machine:
    """Starts and kills the service on one disk."""

    def __init__(self, stores, disk_bytes):
        self.disk = Disk(disk_bytes)
        for key, stored in stores.bucket.objects.items():
            self.disk[key] = stored
        stores.bucket.objects, self._stores = self.disk, stores
        stores.bucket.links = True

    @asynccontextmanager
    async def serving(self, topics):
        """Yield the store and a client, once the topics exist."""
        async with self._stores.connect() as store:
            store.environment.disks = self.disk
            # A later change would not reach the first segment, which could then take the whole disk.
            store.create_log = partial(store.create_log, segment_max_bytes=SEGMENT_BYTES)
            async with Standalone(store) as service, service.connect(timeout_s=3600) as client:
                for one in topics:
                    await client.create_channel(one.name, exist_ok=True, **one.options)
                yield store, client

    async def until_killed(self, topics, work):
        """Run ``work`` beside the topics' producers, and kill everything when it returns."""
        process, outcome = Process(asyncio.get_running_loop(), "service"), asyncio.Future()

        async def live():
            async with self.serving(topics) as (store, client):
                try:
                    async with asyncio.TaskGroup() as group:
                        producers = {
                            one.name: group.create_task(one.produce(client)) for one in topics
                        }
                        outcome.set_result(await work(store, client, producers))
                        process.kill()
                        await asyncio.Future()
                except ExceptionGroup as errors:
                    outcome.set_exception(errors.exceptions[0])
                    process.kill()

        life = process.start(live(), "life")
        await asyncio.wait([life, outcome], return_when=asyncio.FIRST_COMPLETED)
        return life.result() if life.done() else outcome.result()


def run(mode, logs, disk_bytes, main):
    """Call ``main`` with a new machine, on virtual time."""
    usual = standalone.SETTINGS
    sizes = {name: getattr(usual, name) // SCALE for name in SIZES}
    with patch.object(standalone, "SETTINGS", replace(usual, first_pchannels=logs, **sizes)):
        return run_on_stores(mode, lambda stores: main(Machine(stores, disk_bytes)))


async def without_stalls(topics, seconds):
    """Wait, and fail as soon as a topic has had no acknowledgement for too long."""
    now = asyncio.get_running_loop().time
    began_s = now()
    while now() < began_s + seconds:
        await asyncio.sleep(min(1, began_s + seconds - now() + 1e-6))
        for one in topics:
            last_s = max(began_s, next(reversed(one.acked.values()), 0))
            waited_s = max(now() - last_s - MESSAGE_BYTES / one.bytes_s, one.longest_s)
            assert waited_s <= PATIENCE_S, f"{one.name} stalled for {waited_s:.0f} s"


async def until_resumed(client, remedy, kept):
    """Give up the messages of topic "a", and check that another is soon written again, and whole."""
    now = asyncio.get_running_loop().time
    began_s, before = now(), len(kept.acked)
    if remedy == "delete":
        await client.delete_channel("a")
    else:
        await client.alter_channel("a", retention_bytes=10 * MB)
    while len(kept.acked) < before + 20:
        assert now() < began_s + 60, "writes did not resume"
        await asyncio.sleep(1)
    await kept.check(client)


def play(seed):
    """Write twice the disk's size to topics that retain up to 70% of it, with crashes."""
    rng = random.Random(seed)
    disk_bytes = int(LEAST_DISK_BYTES * rng.choice([1, 1, 1.5, 2.5]))
    mode, logs = rng.choice([Kind.FILE, Kind.FILE, Kind.OBJECT, Kind.QUORUM]), rng.randint(1, 3)
    seconds = rng.choice([40, 80, 160])
    weights = [(rng.random() + 0.1, rng.random() + 0.2) for _ in range(rng.randint(1, 5))]
    kept_bytes = disk_bytes * rng.choice([disk_space.PLANNED_SHARE, rng.uniform(0.3, 0.7)])
    topics = [
        Topic(
            name=f"t{number}",
            limit=rng.choice(["size", "size", "age", "keys"]),
            kept_bytes=int(kept_bytes * size / sum(one for one, _ in weights)),
            bytes_s=int(2 * disk_bytes / seconds * rate / sum(one for _, one in weights)),
            partitions=rng.choice([1, 1, 3, 8]),
        )
        for number, (size, rate) in enumerate(weights)
    ]
    kills_s = sorted(rng.uniform(0, seconds) for _ in range(rng.randint(0, 3)))

    async def main(machine):
        for begin_s, end_s in zip([0, *kills_s], [*kills_s, seconds], strict=True):
            await machine.until_killed(
                topics, lambda *_, s=end_s - begin_s: without_stalls(topics, s)
            )
        async with machine.serving(topics) as (_, client):
            for one in topics:
                await one.check(client)

    run(mode, logs, disk_bytes, main)
