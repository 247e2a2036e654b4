"""A bank whose accounts are spread over a channel's partitions, and a service to run it on."""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager
from types import SimpleNamespace

from tests.unit.tools.backup.kit import Address

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.objects import LogObjects
from woodpecker.streaming.core.replicas import names as replica_names
from woodpecker.testing.virtual import VirtualRuntime


class Rows:
    """A state that shows every lost, repeated or reordered message."""

    def __init__(self):
        self.seen, self.lists, self.loads, self.saves = [], [], 0, 0

    def apply(self, messages):
        self.lists.append([message.payload.decode() for message in messages])
        self.seen += self.lists[-1]

    def save(self, file):
        self.saves += 1
        file.write(json.dumps(self.seen).encode())

    def load(self, file):
        self.loads += 1
        self.seen = json.load(file)

    def of(self, channel, saved=None, **options):
        uses = {"name": "state", "save": self.save, "load": self.load, "snapshots": saved}
        return channel.replica(self.apply, **(uses | options))


class Pausing(Rows):
    """Applies only while ``running`` is set."""

    def __init__(self):
        super().__init__()
        self.running = asyncio.Event()
        self.running.set()

    async def apply(self, messages):
        await self.running.wait()
        super().apply(messages)


@asynccontextmanager
async def served(store, address=None, *, partitions=2):
    """Serve a store that has, or gets, the channel "rows" and the log "saved"."""
    address = address or Address(store)
    async with address.serving(store) as member, address.connect() as client:
        if "rows" not in await client.list_channels():
            await client.create_channel("rows", partitions=partitions)
        rows, saved = (
            await client.open_channel("rows"),
            await store.create_log("saved", exist_ok=True),
        )
        yield SimpleNamespace(store=store, client=client, rows=rows, saved=saved, member=member)


@asynccontextmanager
async def database(partitions=2, *, in_log=False):
    """Unless they are ``in_log``, the snapshots travel through the service."""
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        served(store, partitions=partitions) as db,
    ):
        db.saved = db.saved if in_log else None
        yield db


async def send(channel, *texts):
    async with channel.producer() as producer:
        return [await producer.send(text.encode()) for text in texts][-1]


async def write_round(db, name, *replicas):
    """Write one message to each partition."""
    for number in range(db.rows.partitions):
        await send(db.rows.partition(number), f"{name}{number}")
    for replica in replicas:
        await replica.catch_up()


async def with_snapshots(db, names, **options):
    """Write a round for each name, and save a snapshot after it."""
    async with Rows().of(db.rows, db.saved, **({"trim": True} | options)) as replica:
        for name in names:
            await write_round(db, name, replica)
            await replica.snapshot()


async def recovered(db, channel=None):
    state = Rows()
    async with state.of(channel or db.rows, db.saved):
        return " ".join(sorted(state.seen))


async def left_in(channel):
    return " ".join(sorted([one.payload.decode() async for one in channel.consume(end="tail")]))


async def listed(db, name="state"):
    """Return the numbers of a replica's snapshots, oldest first."""
    (found,) = [one for one in await db.rows.replicas() if one.name == name]
    return sorted(one.number for one in found.snapshots)


async def stored(db):
    """Return the id of the log, and the name, of each object of a snapshot."""
    env, found = db.store.environment, []
    for log in (replica_names.hidden_log(db.rows._info.vcid), *["saved"] * bool(db.saved)):
        log_id = (await env.catalog.read(log)).log_id
        objects = await LogObjects(env, log, log_id).list(replica_names.OBJECT_PREFIX)
        found += [(log_id, one.name) for one in objects]
    return found


async def stored_numbers(db):
    return sorted({int(name.rpartition("/")[2][:20]) for _, name in await stored(db)})


async def damage(db, number, suffix="-000000", *, is_missing=False):
    (found,) = [
        one for one in await stored(db) if f"/{number:020}-" in one[1] and one[1].endswith(suffix)
    ]
    objects, key = db.store.environment.adapters.objects(""), keys.caller_object(*found)
    data = bytes((await objects.get(key))[0])
    await objects.delete([key])
    if not is_missing:
        await objects.create(key, data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])


class Bank:
    """Balances that add up to 0. A message is a list of changes, and the number of its transfer."""

    def __init__(self):
        self.balances, self.applied, self.values = Counter(), Counter(), {}
        self.messages = self.loads = 0

    def apply(self, messages):
        self.messages += len(messages)
        for message in messages:
            number, changes = json.loads(message.payload)
            self.applied[number] += len(changes)
            self.balances.update(changes)
            if message.key:
                key = message.key.decode()
                assert self.values.get(key, -1) <= number, "a key's new value came before its old"
                self.values[key] = number
        assert self.balances.total() == 0

    def save(self, file):
        state = [self.balances, [*self.applied.items()], self.values, self.messages]
        file.write(json.dumps(state).encode())

    def load(self, file):
        balances, applied, self.values, self.messages = json.load(file)
        self.balances, self.applied = Counter(balances), Counter(dict(applied))
        self.loads += 1
