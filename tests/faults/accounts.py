"""Eight processes move money and race for names with ``transact``, on three real members."""

import asyncio
import os
import shutil
import signal
import sys

from tests.faults import accounts_clients
from tests.faults.bank import ORIGINAL, RESTORED, SETTINGS, check_mode, new_store, start_in_mode
from tests.kit.accounts.checker import check
from tests.kit.accounts.clerk import CHANNEL, FIRST_SHARDS, read_all
from tests.kit.faults.service_runs import kill_for_a_while
from tests.kit.rig.cluster import Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import History
from tests.kit.rig.run import TIED, Failed

import woodpecker as wp
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.requests import DescribeCluster
from woodpecker.testing.servers.process import ServerProcess

WRITERS = 8
# A short run has only the first of these.
STRIKES = ("leader killed", "writers killed", "leader paused", "everything killed")


class Accounts:
    """The processes of the clients, and their history."""

    def __init__(self, run, cluster, mode):
        self.run, self.cluster, self.mode = run, cluster, mode
        self.history = History(run.directory / "history")
        run.stack.callback(self.history.close)
        self.writers = {f"writer-{n}": self._process(f"writer-{n}") for n in range(WRITERS)}
        self.partitions = FIRST_SHARDS

    def _process(self, slot):
        argv = [sys.executable, "-P", accounts_clients.__file__, slot, str(self.history.path)]
        argv += self.cluster.addresses
        process = ServerProcess(argv, ready_url="", data_dir=self.run.directory / slot, host=TIED)
        self.run.stack.push_async_callback(process.kill)
        return process

    def connect(self):
        return wp.streaming.connect(self.cluster.addresses, timeout_s=self.run.patience_s)

    async def progress(self):
        """Wait until each writer has written again."""
        before = len(self.history.rows("progress"))

        def stuck():
            for process in self.writers.values():
                if not process.is_running:
                    raise Failed("errors", f"a client has exited: {process.log_file.read_text()}")
            rows = self.history.rows("progress")[before:]
            return self.writers.keys() - {name.partition(".")[0] for (name,) in rows}

        await self.run.until_none(stuck, "clients are stuck")

    async def logs(self):
        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)
            return {channel.partition(number).pchannel for number in range(channel.partitions)}

    async def check(self):
        """Compare the history with the channel. No writer may be running."""
        async with self.connect() as client:
            partitions = await read_all(client)
        for violation in check(self.history.in_order(), partitions):
            self.run.check(None, violation.text, violation.rule)

    async def close(self):
        def running():
            return [slot for slot, process in self.writers.items() if process.is_running]

        for process in self.writers.values():
            os.kill(process.pid, signal.SIGUSR1)
        await self.run.until_none(running, "these writers have not ended")
        for slot, process in self.writers.items():
            is_clean = "Traceback" not in process.log_file.read_text()
            self.run.check(is_clean and self.history.rows("ended", slot), f"see {process.log_file}")
        await self.check()
        self.run.report.counts.update(what for (what,) in self.history.rows("count"))


async def leader_of(clients):
    """Return a member that leads one of the logs that these clients use."""
    log, found = clients.run.rng.choice(sorted(await clients.logs())), []

    async def is_assigned():
        async with clients.connect() as client:
            cluster = await ask_coordinator(client.environment, DescribeCluster(), "describe")
        nodes = {one.node for one in cluster.pchannels if one.pchannel == log}
        found.extend(one for one in clients.cluster.members if one.name in nodes)
        return found

    await clients.run.until(is_assigned, f"{log} has a leader")
    return found[0]


@scenario(
    flag("--mode", "quorum", choices=("object", "quorum")),
    flag("--strikes", 16, "kills and pauses, besides the split, the growth and the restore"),
    has_cluster=False,
)
async def accounts(run, mode, strikes):
    """Transact in eight processes through kills, pauses, a split, more shards and a restore."""
    store = await new_store(run, mode)
    cluster = Cluster(run, store, journal=mode == "quorum", settings=SETTINGS)
    first, *_ = [cluster.add() for _ in range(3)]
    accounts = Accounts(run, cluster, mode)
    # The channel is created while there is one member, so that its shards share a log.
    await first.start()
    async with accounts.connect() as client:
        await client.create_channel(CHANNEL, partitions=FIRST_SHARDS)
    await start_in_mode(cluster, mode)
    for process in accounts.writers.values():
        process.spawn()
    await accounts.progress()
    changes = [_split, _add_partitions, _restore, *[_add_partitions] * (strikes > len(STRIKES))]
    drawn = run.in_turn(STRIKES[:strikes], strikes)
    for number, change in enumerate(changes):
        await change(accounts)
        await accounts.progress()
        for name in drawn[number :: len(changes)]:
            async with run.fault(name):
                await _strike(accounts, name)
            await accounts.progress()
    await accounts.close()
    await check_mode(accounts, mode)


async def _strike(accounts, name):
    run, writers = accounts.run, list(accounts.writers.values())
    if name == "leader paused":
        leader = await leader_of(accounts)
        leader.pause()
        await _replacement(accounts, leader)
        leader.resume()
    elif name == "leader killed":
        await kill_for_a_while(run, await leader_of(accounts), most_s=2)
    elif name == "writers killed":
        await kill_for_a_while(run, *run.rng.sample(writers, 3), most_s=1)
    else:
        await kill_for_a_while(run, *accounts.cluster.members, *writers, most_s=2)


async def _replacement(accounts, leader):
    """Wait until the other members lead all partitions, and have acknowledged writes."""
    others = [one.address for one in accounts.cluster.members if one is not leader]
    async with wp.streaming.connect(others, timeout_s=accounts.run.patience_s) as client:
        channel = await client.open_channel(CHANNEL)
        for number in range(channel.partitions):
            await channel.partition(number).read_point()
    await accounts.progress()


async def _split(accounts):
    before = await accounts.logs()
    async with accounts.run.fault("log split"):
        await accounts.cluster.command("cluster", "rebalance")
    after = await accounts.logs()
    accounts.run.check(len(before) == 1 < len(after), f"{before} is split, which gives {after}")


async def _add_partitions(accounts):
    accounts.partitions *= 2
    async with accounts.run.fault("partitions added"), accounts.connect() as client:
        await client.alter_channel(CHANNEL, partitions=accounts.partitions)


async def _restore(accounts):
    """Switch to an older backup, while two writers sleep with a state that is ahead of it."""
    run, cluster, backup = accounts.run, accounts.cluster, accounts.run.directory / "backup"
    writers = run.rng.sample(list(accounts.writers.values()), WRITERS)
    overlooked, restarted = writers[:2], writers[2:]
    accounts.history.note("backup")
    await cluster.command("backup", backup)
    await accounts.progress()
    async with run.fault("backup restored"):
        for process in overlooked:
            process.pause()
        await asyncio.gather(*(process.kill() for process in restarted))
        # The restore removes the evidence for the newest calls.
        await accounts.check()
        await cluster.kill()
        accounts.history.note("restore")
        cluster.store = cluster.store.replace(ORIGINAL, RESTORED)
        for member in cluster.members:
            member.argv = [word.replace(ORIGINAL, RESTORED) for word in member.argv]
            shutil.rmtree(member.data_dir / "disk", ignore_errors=True)
        await cluster.command("restore", backup)
        await start_in_mode(cluster, accounts.mode)
        for process in restarted:
            process.spawn()
        for process in overlooked:
            process.resume()
