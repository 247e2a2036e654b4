"""A sharded database on channels: a bank whose replicas must always find the whole sum.

``bank_clients.py`` has the writers and the replicas, which check every query themselves.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import sys
import time
from contextlib import suppress

from tests.faults import bank_clients
from tests.faults.bank_clients import CHANNEL, LANES, MUTANTS, READS, SNAPSHOTS, WRITERS
from tests.faults.splits import ONE_LOG
from tests.kit.faults.service_runs import kill_for_a_while, pause_for_a_while
from tests.kit.history.violation import Violation
from tests.kit.rig.cluster import BUSY, Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import History
from tests.kit.rig.run import TIED, Failed

import woodpecker as wp
from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import ServerProcess

SHARDS, REPLICAS = 3, ("replica-1", "replica-2")
ORIGINAL, RESTORED = "original-store", "restored-store"
SETTINGS = BUSY | ONE_LOG
# A short run has only the first of these.
STRIKES = (
    "replica killed",
    "member killed",
    "writers killed",
    "replica paused",
    "member paused",
    "everything killed",
)


class Bank:
    """The processes of the clients, and their history."""

    def __init__(self, run, cluster, mutant):
        self.run, self.cluster = run, cluster
        self.history = History(run.directory / "history")
        run.stack.callback(self.history.close)
        self.writers, *self.replicas = self.processes = [
            self._process(role, mutant) for role in (WRITERS, *REPLICAS)
        ]

    def _process(self, role, mutant):
        argv = [sys.executable, "-P", bank_clients.__file__, role, str(self.history.path)]
        argv += [self.cluster.store, mutant or "", *self.cluster.addresses]
        process = ServerProcess(argv, ready_url="", data_dir=self.run.directory / role, host=TIED)
        self.run.stack.push_async_callback(process.kill)
        return process

    def connect(self):
        return wp.streaming.connect(self.cluster.addresses, timeout_s=self.run.patience_s)

    async def create(self):
        async with self.connect() as client, wp.connect(self.cluster.store) as store:
            await client.create_channel(CHANNEL, partitions=SHARDS)
            await store.create_log(SNAPSHOTS)
        self.history.note("partitions", SHARDS)

    async def open(self):
        for process in self.processes:
            process.spawn()
        await self.progress()

    def look(self):
        """Raise Failed if a query was wrong, or a process has given up."""
        if broken := self.history.rows("broken"):
            self.run.report.violations += [Violation(rule=r, text=text) for r, text in broken[1:]]
            raise Failed(*broken[0])
        for process in self.replicas if self.history.rows("writers ended") else self.processes:
            if not process.is_running:
                raise Failed("errors", f"a client has exited: {process.log_file.read_text()}")

    async def progress(self):
        """Wait for new transfers of each kind in every lane, and for every way to read a new one."""
        clients = {f"lane {number}" for number in range(LANES)}
        clients |= {f"{role} {how}" for role in REPLICAS for how in READS}
        now_s = time.monotonic()

        def stuck():
            self.look()
            return clients - {name for name, at_s in self.history.rows("progress") if at_s > now_s}

        await self.run.until_none(stuck, "clients are stuck")

    async def logs(self):
        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)
            return {channel.partition(number).pchannel for number in range(channel.partitions)}

    async def trims(self):
        """Wait until the replicas have trimmed all that every partition has now."""
        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)
            parts = map(channel.partition, range(channel.partitions))
            ends = {one: await one.read_point() for one in parts}

            async def untrimmed():
                self.look()
                return [one for one, end in ends.items() if not await _begins_after(one, end)]

            await self.run.until_none(untrimmed, "these partitions are not trimmed")

    async def close(self):
        """End the writers. Both replicas must then have the same state."""

        def states():
            self.look()
            return dict(self.history.rows("final"))

        os.kill(self.writers.pid, signal.SIGUSR1)
        await self.run.until(lambda: len(states()) == len(REPLICAS), "the replicas reach the end")
        first, second = states().values()
        self.run.check(first == second, f"the replicas agree: {first}, {second}", "state")
        self.look()
        for process in self.processes:
            await process.kill()
            self.run.check(
                "Traceback" not in process.log_file.read_text(), f"see {process.log_file}"
            )
        self.run.report.counts.update(what for (what,) in self.history.rows("count"))


async def _begins_after(partition, position):
    # A trim may overtake this reader too.
    with suppress(wp.OutOfRange):
        async with partition.consume(end="tail") as messages:
            async for message in messages:
                return message.position > position
    return False


@scenario(
    flag("--mode", "quorum", choices=("object", "quorum")),
    flag("--strikes", 12, "kills and pauses, besides the split, the growth and the restore"),
    flag("--mutant", None, "plant this bug in the clients", choices=MUTANTS),
    has_cluster=False,
)
async def bank(run, mode, strikes, mutant):
    """Follow a sharded bank with two replicas through kills, a split, more shards and a restore."""
    cluster = Cluster(run, await new_store(run, mode), journal=mode == "quorum", settings=SETTINGS)
    first, *_ = [cluster.add() for _ in range(3)]
    bank = Bank(run, cluster, mutant)
    # The channel is created while there is one member, so that its shards share a log.
    await first.start()
    await bank.create()
    await start_in_mode(cluster, mode)
    await bank.open()
    changes = [_split, _add_partitions, _restore]
    # The added partitions of a long run also meet a restored channel.
    changes += [_add_partitions] * (strikes > len(STRIKES))
    drawn = run.in_turn(STRIKES[:strikes], strikes)
    for number, change in enumerate(changes):
        await change(bank, mode)
        await bank.progress()
        for name in drawn[number :: len(changes)]:
            async with run.fault(name):
                await _strike(bank, name)
            await bank.progress()
    await bank.trims()
    await bank.close()
    run.check(run.report.counts["snapshots loaded"], "a replica starts from a snapshot")
    await cluster.command("log", "verify", SNAPSHOTS)


async def new_store(run, mode):
    if mode == "quorum":
        return str(run.directory / ORIGINAL)
    minio = MinioServer(run.directory / "minio", host=TIED)
    run.stack.push_async_callback(minio.kill)
    await minio.start()
    os.environ.update(minio.credentials)
    return minio.url(prefix=ORIGINAL)


async def start_in_mode(cluster, mode):
    """A bucket has mode object by itself. A new or restored store must be told to use journals."""
    await cluster.start(mode=mode if mode == "quorum" else "")


async def _strike(bank, name):
    run, members = bank.run, bank.cluster.members
    who, what = name.split()
    victims = {
        "member": [run.rng.choice(members)],
        "replica": [run.rng.choice(bank.replicas)],
        "writers": [bank.writers],
        "everything": [*members, *bank.processes],
    }[who]
    if what == "killed":
        await kill_for_a_while(run, *victims, most_s=2)
    else:
        await pause_for_a_while(run, *victims)


async def _split(bank, mode):
    before = await bank.logs()
    async with bank.run.fault("log split"):
        await bank.cluster.command("cluster", "rebalance")
    after = await bank.logs()
    bank.run.check(len(before) == 1 < len(after), f"{before} is split, which gives {after}")
    await check_mode(bank, mode)


async def check_mode(bank, mode):
    async with wp.connect(bank.cluster.store, background=False) as store:
        for log in await bank.logs():
            found = (await store.environment.catalog.read(f"stream.{log}")).options.mode
            bank.run.check(found == mode, f"{log} has the mode {mode}, and not {found}")


async def _add_partitions(bank, _mode):
    count = 2 * bank.history.highest("partitions")
    async with bank.run.fault("partitions added"), bank.connect() as client:
        await client.alter_channel(CHANNEL, partitions=count)
        bank.history.note("partitions", count)


async def _restore(bank, mode):
    """Switch to an older backup as the manual says, but overlook one of the replicas."""
    run, cluster, backup = bank.run, bank.cluster, bank.run.directory / "backup"
    overlooked, restarted = run.rng.sample(bank.replicas, 2)
    bank.history.note("backup")
    await cluster.command("backup", backup)
    await bank.trims()
    async with run.fault("backup restored"):
        overlooked.pause()
        await asyncio.gather(bank.writers.kill(), restarted.kill(), cluster.kill())
        bank.history.note("restore")
        cluster.store = cluster.store.replace(ORIGINAL, RESTORED)
        for process in (*cluster.members, *bank.processes):
            process.argv = [word.replace(ORIGINAL, RESTORED) for word in process.argv]
        for member in cluster.members:
            shutil.rmtree(member.data_dir / "disk", ignore_errors=True)
        await cluster.command("restore", backup)
        await start_in_mode(cluster, mode)
        before = len(bank.history.rows("acknowledged"))
        bank.writers.spawn()
        restarted.spawn()
        await run.until(lambda: bank.history.rows("acknowledged")[before:], "the writers resume")
        await _end_overlooked(bank, overlooked)
        overlooked.spawn()
    await check_mode(bank, mode)


async def _end_overlooked(bank, replica):
    """Its state and snapshots are ahead of the channel. It must say so, and answer no read."""
    replica.resume()
    await bank.run.until(lambda: not replica.is_running, "a replica that is ahead ends")
    await replica.kill()
    told = replica.log_file.read_text()
    is_clear = "OutOfRange" in told and "restored from a backup" in told
    bank.run.check(is_clear, f"a replica that is ahead names the restore: {told[-2000:]}")
    replica.log_file.rename(replica.log_file.with_name("before the restore.log"))
