"""A sharded database on channels: a bank whose replicas must always find the whole sum.

``bank_clients.py`` has the writers and the replicas, which check every query themselves.
"""

import asyncio
import os
import shutil
import signal
import sqlite3
import sys
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from tests.faults import bank_clients
from tests.faults.bank_clients import (
    CHANNEL,
    FILES,
    LANES,
    LOADING,
    MEMORY,
    MUTANTS,
    READS,
    SAVING,
    UPLOADING,
    WRITERS,
)
from tests.faults.splits import ONE_LOG
from tests.kit.faults.service_runs import kill_for_a_while, pause_for_a_while
from tests.kit.history.violation import Violation
from tests.kit.rig.cluster import BUSY, Cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.history import History
from tests.kit.rig.run import TIED, Failed

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.streaming.codec.replicas import decode_head
from woodpecker.streaming.core.replicas import names
from woodpecker.testing.servers.minio import MinioServer
from woodpecker.testing.servers.process import ServerProcess

SHARDS = 3
HELD_ROUNDS = 6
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

    def __init__(self, run, cluster, mutant, nodes):
        self.run, self.cluster = run, cluster
        self.roles = [f"{name}-{at}" for name in (MEMORY, FILES) for at in range(1, nodes + 1)]
        self.history = History(run.directory / "history")
        run.stack.callback(self.history.close)
        self.writers, *self.replicas = self.processes = [
            self._process(role, mutant) for role in (WRITERS, *self.roles)
        ]

    def _process(self, role, mutant):
        argv = [sys.executable, "-P", bank_clients.__file__, role, str(self.history.path)]
        argv += [mutant or "", *self.cluster.addresses]
        process = ServerProcess(argv, ready_url="", data_dir=self.run.directory / role, host=TIED)
        self.run.stack.push_async_callback(process.kill)
        return process

    def connect(self):
        return wp.streaming.connect(self.cluster.addresses, timeout_s=self.run.patience_s)

    def nodes_of(self, name):
        return [node for node in self.replicas if node.data_dir.name.startswith(name)]

    async def create(self):
        # Only a compacted channel that also has a limit may be trimmed.
        compact = wp.streaming.Compaction(min_dirty_ratio=0.01, delete_retention_ms=1_000)
        async with self.connect() as client:
            await client.create_channel(
                CHANNEL, partitions=SHARDS, compact=compact, retention_bytes=1 << 40
            )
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
        clients |= {f"{role} {how}" for role in self.roles for how in READS}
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

    async def saves(self):
        """Wait until each replica has listed a new snapshot."""
        async with self.connect() as client:
            channel = await client.open_channel(CHANNEL)

            async def newest():
                self.look()
                found = await channel.replicas()
                return {
                    (one.name, one.snapshots[0].number if one.snapshots else 0) for one in found
                }

            async def unchanged():
                return before & await newest()

            before = await newest()
            await self.run.until_none(unchanged, "these replicas have not saved")

    async def check_objects(self):
        """Wait for a moment without a save, in which the store has just what the snapshots need."""
        async with self.connect() as client, _connect(self.cluster) as store:
            channel = await client.open_channel(CHANNEL)
            await self.run.until_none(
                lambda: _misfits(store, channel), "these objects are orphaned or missing"
            )
        self.run.report.counts["listings without orphans"] += 1

    async def close(self):
        """End the writers. All nodes must then have the same state."""

        def states():
            self.look()
            return dict(self.history.rows("final"))

        os.kill(self.writers.pid, signal.SIGUSR1)
        await self.run.until(lambda: len(states()) == len(self.roles), "the nodes reach the end")
        first, *others = states().values()
        self.run.check(others == [first] * len(others), f"the nodes agree: {states()}", "state")
        await self.check_objects()
        self.look()
        for process in self.processes:
            await process.kill()
            self.run.check(
                "Traceback" not in process.log_file.read_text(), f"see {process.log_file}"
            )
        self.run.report.counts.update(what for (what,) in self.history.rows("count"))


def _connect(cluster):
    return wp.connect(cluster.store, metadata=cluster.metadata, background=False)


async def _misfits(store, channel):
    """Compare all objects of replicas in the store, of whatever log, with what the heads name."""
    env = store.environment
    objects = env.adapters.objects("")
    log_id = (await env.catalog.read(names.hidden_log(channel.partition(0).vcid))).log_id
    listed = {
        (one.name, saved.number) for one in await channel.replicas() for saved in one.snapshots
    }
    found = {obj.key async for page in objects.list("") for obj in page}
    found = {key for key in found if f"/{names.OBJECT_PREFIX}" in key}
    prefix, needed = keys.objects_prefix(log_id), set()
    for key in found:
        if key.startswith(prefix) and names.is_head(key.removeprefix(prefix)):
            with suppress(wp.NotFound):
                head = decode_head((await objects.get(key))[0])
                if (head.replica, head.number) in listed:
                    listed.remove((head.replica, head.number))
                    needed |= {
                        key,
                        *(prefix + head.folder.prefix + obj.name for obj in head.objects),
                    }
    return [*listed, *sorted(found ^ needed)] if found else ["there are none at all"]


async def _begins_after(partition, position):
    # A trim may overtake this reader too.
    with suppress(wp.OutOfRange):
        async with partition.consume(end="tail") as messages:
            async for message in messages:
                return message.position > position
    return False


@scenario(
    flag("--mode", "quorum", choices=("object", "quorum")),
    flag("--strikes", 12, "kills and pauses, besides those in saves and loads, and the changes"),
    flag("--nodes", 2, "of the replica in memory, and of that in files"),
    flag("--mutant", None, "plant this bug in the clients", choices=MUTANTS),
    has_cluster=False,
)
async def bank(run, mode, strikes, nodes, mutant):
    """Follow a sharded bank through kills, a split, more shards, compaction, restores and repairs."""
    metadata = f"file://{run.directory / ORIGINAL}-metadata"
    store, has_journals = await new_store(run, mode), mode == "quorum"
    cluster = Cluster(run, store, metadata=metadata, journal=has_journals, settings=SETTINGS)
    first, *_ = [cluster.add() for _ in range(3)]
    bank = Bank(run, cluster, mutant, nodes)
    # The channel is created while there is one member, so that its shards share a log.
    await first.start()
    await bank.create()
    await start_in_mode(cluster, mode)
    await bank.open()
    await bank.saves()
    changes = [
        _split,
        _compact,
        _kill_at_work,
        _add_partitions,
        _repair,
        _restore_channel,
        _restore,
    ]
    # In a long run, all of that also meets a restored channel.
    changes += [_kill_at_work, _add_partitions, _repair, _restore_channel] * (
        strikes > len(STRIKES)
    )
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
    await cluster.command("channel", "verify", CHANNEL)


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
    async with _connect(bank.cluster) as store:
        for log in await bank.logs():
            found = (await store.environment.catalog.read(f"stream.{log}")).options.mode
            bank.run.check(found == mode, f"{log} has the mode {mode}, and not {found}")


async def _add_partitions(bank, _mode):
    count = 2 * bank.history.highest("partitions")
    async with bank.run.fault("partitions added"), bank.connect() as client:
        await client.alter_channel(CHANNEL, partitions=count)
        bank.history.note("partitions", count)


async def _compact(bank, _mode):
    """The replica in files is away, so compaction must keep all that it has yet to apply."""
    nodes = bank.nodes_of(FILES)

    async def offsets_after(partition, point):
        return [one.offset async for one in partition.consume(point, end="tail")]

    async def has_gap():
        found = await asyncio.gather(*map(offsets_after, parts, points, strict=False))
        return any(offsets and offsets[-1] - offsets[0] >= len(offsets) for offsets in found)

    async def has_archived_since(work):
        return any(kind == "archiving" for kind, _ in await bank.cluster.work() - work)

    async with bank.run.fault("compaction held"), bank.connect() as client:
        await asyncio.gather(*(node.kill() for node in nodes))
        channel = await client.open_channel(CHANNEL)
        parts = [channel.partition(number) for number in range(channel.partitions)]
        points = [await part.read_point() for part in parts]
        # Without the hold, the pass that follows each of these rounds would remove cards.
        for _ in range(HELD_ROUNDS):
            has_archived = partial(has_archived_since, await bank.cluster.work())
            await bank.run.until(has_archived, "the archive gets new cards", poll_s=1)
        bank.run.check(not await has_gap(), "compaction keeps what it has not read", "loss")
        for node in nodes:
            node.spawn()


async def _kill_at_work(bank, _mode):
    """Kill a node of each replica while it saves, and then while it loads."""
    run, history = bank.run, bank.history

    async def trap(node, phase):
        def is_trapped():
            return len(history.rows("trapped", role, phase)) == len(
                history.rows("trap", role, phase)
            )

        history.note("trap", role := node.data_dir.name, phase)
        if not node.is_running:
            node.spawn()
        await run.until(is_trapped, f"{role} is {phase}")
        await node.kill()
        run.struck(f"node killed while {'loading' if phase == LOADING else 'saving'}")

    async def strike(name, phase):
        node, *others = run.rng.sample(nodes := bank.nodes_of(name), len(nodes))
        for other in others:  # one of them might take every save
            await other.kill()
        await trap(node, phase)
        (node.data_dir / "state" / "books.sqlite").unlink(missing_ok=True)
        await trap(node, LOADING)
        for other in nodes:
            other.spawn()

    # Only an upload leaves objects behind, so only a later round also strikes before it.
    phases = [UPLOADING, UPLOADING] if not history.rows("trap") else [SAVING, UPLOADING]
    await asyncio.gather(*map(strike, (MEMORY, FILES), run.rng.sample(phases, 2), strict=False))


async def _repair(bank, mode):
    """Put back old metadata, or the next time lose it all."""
    run, cluster = bank.run, bank.cluster
    path, old = (
        Path(cluster.metadata.removeprefix("file://"), "metadata.sqlite"),
        run.directory / "old metadata",
    )
    if not bank.history.rows("repair"):
        with closing(sqlite3.connect(path)) as live, closing(sqlite3.connect(old)) as copy:
            live.backup(copy)
    # Only with journals must members run before the repair has ended, and they then refuse clients.
    stopped = bank.processes if mode == "quorum" else [bank.writers]
    # After two saves, the channel and the store have lost what the old metadata names.
    await bank.saves(), await bank.saves()
    async with run.fault("metadata repaired"):
        # The barrier is newer than the old metadata, so the repair has to search the channel.
        await bank.writers.kill()
        async with bank.connect() as client:
            await client.broadcast([CHANNEL], b"[]", barrier=True)
        bank.history.note("repair")
        await asyncio.gather(*(one.kill() for one in (cluster, *stopped)))
        for file in path.parent.glob(f"{path.name}*"):
            file.unlink()
        if old.exists():
            old.rename(path)
        try:
            await cluster.command("repair", "--yes", code=None if mode == "quorum" else 0)
        except Failed as error:
            # The replicas trim the barriers, whose keys no writer of the bank repeats.
            if "not fully repaired: the service resumes, but has lost the keys" not in str(error):
                raise
        for member in cluster.members:
            member.spawn()

        async def problem():
            try:
                await cluster.command("repair", "--yes")
            except Failed as error:
                return str(error)
            return ""

        await run.until_none(problem, "the repair fails with the journals", poll_s=1)
        await asyncio.gather(*(member.wait_ready() for member in cluster.members))
        for process in stopped:
            process.spawn()
    await bank.saves()
    await bank.check_objects()


async def _back_up(bank):
    bank.history.note("backup")
    backup = bank.run.directory / f"backup-{len(bank.history.rows('backup'))}"
    await bank.cluster.command("backup", backup)
    return backup


async def _resume_writers(bank):
    """A read must not be asked to wait for a position in the channel as it was."""
    before = len(bank.history.rows("acknowledged"))
    bank.writers.spawn()
    await bank.run.until(lambda: bank.history.rows("acknowledged")[before:], "the writers resume")


async def _restore_channel(bank, _mode):
    """Delete the channel, and bring it back. The nodes' files are then ahead of it."""
    backup = await _back_up(bank)
    await bank.progress()
    async with bank.run.fault("channel restored"):
        await asyncio.gather(*(process.kill() for process in bank.processes))
        bank.history.note("restore")
        await bank.cluster.command("channel", "delete", CHANNEL, "--yes")
        await bank.cluster.command("restore", backup, "--channel", CHANNEL)
        await _resume_writers(bank)
        for node in bank.replicas:
            node.spawn()


async def _restore(bank, mode):
    """Switch to an older backup as the manual says, but overlook a node. It must go back too."""
    run, cluster, backup = bank.run, bank.cluster, await _back_up(bank)
    overlooked, *restarted = run.rng.sample(bank.replicas, len(bank.replicas))
    await bank.saves()
    async with run.fault("backup restored"):
        overlooked.pause()
        await asyncio.gather(*(one.kill() for one in (bank.writers, *restarted, cluster)))
        bank.history.note("restore")
        cluster.store = cluster.store.replace(ORIGINAL, RESTORED)
        cluster.metadata = cluster.metadata.replace(ORIGINAL, RESTORED)
        for member in cluster.members:
            member.argv = [word.replace(ORIGINAL, RESTORED) for word in member.argv]
            shutil.rmtree(member.data_dir / "disk", ignore_errors=True)
        await cluster.command("restore", backup)
        await start_in_mode(cluster, mode)
        await _resume_writers(bank)
        overlooked.resume()
        for node in restarted:
            node.spawn()
    await check_mode(bank, mode)
