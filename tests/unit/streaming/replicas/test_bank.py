"""Writers move money within and between shards among faults, and every query finds the whole sum."""

import asyncio
import itertools
import json
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest
from tests.kit.sim.fleet import Fleet
from tests.seeds import seeds
from tests.unit.streaming.replicas.kit import Bank
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.tools.backup.place_kit import Site
from tests.unit.tools.backup.test_parts import bring_back

import woodpecker as wp
from woodpecker.app.replica_checks import verify_log_replicas
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.streaming.requests.replicas import LOAD_LEASE_MS

UNKNOWN = (wp.Unavailable, wp.OutcomeUnknown, wp.Aborted, wp.Fenced)


class Day:
    """``acknowledged`` has the numbers of the transfers that every consistent query must find."""

    def __init__(self, cluster, seed):
        self.cluster, self.chance = cluster, random.Random(seed)
        self.numbers, self.acknowledged = itertools.count(), set()
        self.machines, self.errors = {}, []
        self.queries = self.loads = 0

    def changes(self):
        amount = self.chance.randint(1, 99)
        debited, credited = self.chance.sample("abcdefgh", 2)
        return {debited: -amount}, {credited: amount}

    async def pause(self, most_s):
        await asyncio.sleep(self.chance.uniform(0, most_s))

    async def repeat(self, transfer, rows):
        while True:
            await self.pause(1)
            with suppress(*UNKNOWN):
                await transfer(rows, number := next(self.numbers))
                self.acknowledged.add(number)

    async def within_shard(self, rows, number):
        shard = rows.partition(self.chance.randrange(rows.partitions))
        async with shard.producer() as producer, producer.transaction() as transaction:
            for change in self.changes():
                await transaction.send(json.dumps([number, change]).encode())
                await self.pause(0.1)

    async def between_shards(self, rows, number):
        count = self.chance.randint(2, rows.partitions)
        shards = [f"rows:{one}" for one in self.chance.sample(range(rows.partitions), count)]
        debit, credit = self.changes()
        payload = json.dumps([number, debit | credit]).encode()
        await self.cluster.client.broadcast(shards, payload, barrier=True)

    async def by_key(self, rows):
        """Write rising values for a few keys, which added partitions move anywhere."""
        async with rows.producer() as producer:
            while True:
                await self.pause(0.5)
                payload = json.dumps([next(self.numbers), {}]).encode()
                await producer.send(payload, key=self.chance.choice("abcdefgh"))

    def check(self, bank, acknowledged):
        assert bank.balances.total() == 0
        assert set(bank.applied.values()) <= {0, 2}, "a transfer is applied twice, or in part"
        assert all(bank.applied[number] == 2 for number in acknowledged)
        self.queries += 1

    async def query(self, machine):
        bank = Bank()

        async def apply(messages):
            bank.apply(messages)
            await self.pause(0.05)

        async with (
            self.cluster.town.client(machine) as client,
            machine.client(background=False) as store,
        ):
            rows, saved = await client.open_channel("rows"), await store.open_log("saved")
            async with rows.replica(
                apply,
                name="state",
                save=bank.save,
                load=bank.load,
                snapshots=saved,
                snapshot_every=25,
                trim=True,
            ) as replica:
                self.loads += bank.loads
                while True:
                    acknowledged = set(self.acknowledged)
                    with suppress(wp.Unavailable):
                        await replica.catch_up()
                        self.check(bank, acknowledged)
                    await self.pause(1)

    def restart_replica(self, name):
        async def run(machine):
            try:
                await self.query(machine)
            except Exception as error:  # noqa: BLE001  the scenario raises it
                if not machine.has_ended:
                    self.errors.append(error)

        if name in self.machines:
            self.machines[name].kill()
        machine = self.machines[name] = self.cluster._new_machine(name)
        machine.task = machine.process.start(run(machine), "replica")

    async def kill_member(self):
        self.cluster.kill(self.chance.choice(["n0", "n1", "n2"]))
        await self.pause(8)
        await self.cluster.grow()

    async def kill_replicas(self):
        while True:
            await self.pause(12)
            self.restart_replica(self.chance.choice(["left", "right"]))

    async def open(self):
        """Start the writers and the replicas."""
        rows = self.rows = await self.cluster.client.open_channel("rows")
        for name in ("left", "right"):
            self.restart_replica(name)
        transfers = (self.within_shard, self.within_shard, self.between_shards)
        work = [
            *(self.repeat(one, rows) for one in transfers),
            self.by_key(rows),
            self.kill_replicas(),
        ]
        self.tasks = [asyncio.ensure_future(one) for one in work]

    async def stop_writers(self):
        for task in self.tasks:
            assert not task.done(), task.exception()
        await cancel_and_wait(*self.tasks)

    async def split(self):
        part = self.rows.partition(1)
        holder = self.cluster.client.environment.routing.holder(part.pchannel, part.vcid)
        await self.cluster.split(holder, n1=[part.vcid])

    async def grow(self):
        await self.cluster.client.alter_channel("rows", partitions=self.rows.partitions + 1)

    async def restore(self, store):
        """Back up amid the transfers, and later go back to that backup."""
        site, kept = Site(store.environment.runtime, store, None), set(self.acknowledged)
        await site.back_up()
        await self.pause(6)
        await self.stop_writers()
        while self.machines:
            self.machines.popitem()[1].kill()
        await self.cluster.client.delete_channel("rows")
        await store.delete_log("saved", force=True)
        await bring_back(site, SimpleNamespace(native=self.cluster.client), "rows", logs=["saved"])
        self.acknowledged = kept
        await self.open()


@pytest.mark.parametrize("mode", ["object", "quorum"])
@pytest.mark.parametrize("seed", seeds(1, slow=11))
def test_every_query_finds_the_whole_sum(seed, mode):
    async def scenario(cluster):
        day, client, town = Day(cluster, seed), cluster.client, cluster.town
        if mode == "quorum":
            journals = Fleet(town, random.Random(seed), town.plan.weathers)
            journals.start(3, "j")
            await journals.wait_up()
        await client.create_channel("rows", partitions=2, mode=mode)
        await cluster.grow()
        async with cluster.store() as store:
            await store.create_log("saved")
            await day.open()
            faults = [day.kill_member, day.kill_member, day.split, day.grow, day.grow]
            faults.append(lambda: day.restore(store))
            for fault in day.chance.sample(faults, len(faults)):
                await day.pause(6)
                await fault()
            await asyncio.sleep(5)
            await day.stop_writers()
            for error in day.errors:
                raise error
            saved = await store.open_log("saved")
            checked = await verify_log_replicas(store.environment, saved)
            assert checked.intact and not checked.damaged
            async with day.rows.replica(
                (bank := Bank()).apply, name="state", load=bank.load, snapshots=saved
            ):
                day.check(bank, day.acknowledged)
            assert day.queries > 10 and bank.loads
            # A node that was killed while it loaded holds the channel until its lease ends.
            if (await day.rows.count()).messages >= bank.messages:
                await asyncio.sleep(LOAD_LEASE_MS / 1000 + 60)
            assert (await day.rows.count()).messages < bank.messages, "nothing was trimmed"

    run_cluster(scenario, seed=seed, timeout_s=600 + LOAD_LEASE_MS / 1000)
