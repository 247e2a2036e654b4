"""A released cluster is upgraded member by member under transactions, a subscription and a queue."""

from __future__ import annotations

import asyncio
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.faults.test_upgrade_to_archive import KEYS, read
from tests.faults.upgrade_load import PARTITIONS, TOPIC, Reader, Transactions, by_partition, until
from tests.integration.cluster_kit import quick_command
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import Sender, judge, payloads
from tests.processes import COMMAND, clean_env
from tests.seeds import in_ci
from tests.unit.backup.test_live_backup import during

import woodpecker as wp
from woodpecker.app.backup import back_up, cutting
from woodpecker.app.streaming import connect
from woodpecker.streaming import Standalone
from woodpecker.streaming.core.features import LEVEL
from woodpecker.testing.servers.member import START_S, ClusterMember
from woodpecker.testing.servers.process import Host, ServerProcess, free_port

pytestmark = pytest.mark.timeout(600)

# The feature level of each release.
RELEASES = {"27bd2caa": 4, "6b252928": 5, "e1653240": 6, "e1953cc0": 7, "06ecce13": 8}
*_, NEWEST = RELEASES
# From this level on, the members help a backup to find one moment.
HELPS_BACKUPS = 6


class Cluster:
    """Three members of a release, on a store in a directory or on the given one."""

    def __init__(self, directory, release, store=None):
        self._directory = directory
        self._released = released_env(release) | KEYS
        store, metadata = store or f"file://{directory}/store", f"file://{directory}/metadata"
        self._where = ("--store", store, "--metadata", metadata)
        self.members, brokers = [], []
        for number in (1, 2, 3):
            host = Host(address=f"127.0.0.{number}")
            brokers.append(f"{host.address}:{free_port()}")
            options = {"host": host, "flags": ("--kafka", brokers[-1]), "env": self._released}
            self.members.append(
                ClusterMember(f"m{number}", directory, store=store, metadata=metadata, **options)
            )
        self.brokers = ",".join(brokers)
        self.addresses = [member.address for member in self.members]

    async def run(self, *words, code=0):
        """Run a command of this version, and return all that it printed."""
        argv = [*COMMAND, *self._where, *map(str, words)]
        options = {"capture_output": True, "text": True, "timeout": 200, "check": False}
        done = await asyncio.to_thread(subprocess.run, argv, env=clean_env(**KEYS), **options)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    async def back_up_while(self, write, path):
        """Back up with ``write`` between the two looks at the logs, and return the backup's warning.

        If the logs happened to stand still, a backup would need no help from the members [C223].
        """
        _, store, _, metadata = self._where
        with pytest.MonkeyPatch.context() as patch:
            during(patch, cutting, "_have_stood_still", before=write)
            async with wp.connect(store, metadata=metadata, background=False) as client:
                return (await back_up(client, path, lambda *_: None)).caveat

    async def upgrade(self, member):
        await member.stop()
        member._env = clean_env(**KEYS)
        await start(member)

    @asynccontextmanager
    async def released_standby(self):
        """Run a separate coordinator of the release, and kill it without warning."""
        listen, http = (f"127.0.0.1:{free_port()}" for _ in range(2))
        process = ServerProcess(
            [*COMMAND, "coordinator", "serve", *self._where, "--listen", listen, "--http", http],
            ready_url=f"http://{http}/readyz",
            data_dir=self._directory / "standby",
            env=self._released,
        )
        try:
            await start(process)
            yield
        finally:
            await process.kill()


async def start(process):
    """A member is two processes, which take their time on a busy machine."""
    process.spawn()
    await process.wait_ready(START_S)


async def check_backup(backup, before, committed):
    """It has whole transactions only, and among them all that were committed before it began."""
    store = backup.with_suffix(".restored")
    await asyncio.to_thread(quick_command, "--store", str(store), "restore", str(backup))
    async with (
        wp.connect(f"file://{store}") as logs,
        Standalone(logs) as service,
        service.connect() as client,
    ):
        found = by_partition(await payloads(await client.open_channel(TOPIC)))
    assert len(found[0]) >= before
    assert found == [committed[: len(found[0])]] * PARTITIONS


async def check_readers(channel, transactions, subscription, queue):
    """Both received exactly what was committed, and neither has anything left to deliver."""
    committed = list(transactions.committed)
    for reader in (subscription, queue):
        await until(lambda r=reader: len(set(r.received)) >= len(committed) * PARTITIONS, reader)
        await reader.close()
    # Delivery is at least once, and a queue keeps no order.
    assert by_partition(dict.fromkeys(subscription.received)) == [committed] * PARTITIONS
    assert [sorted(own) for own in by_partition(set(queue.received))] == [committed] * PARTITIONS

    last = 10**9
    assert await asyncio.to_thread(transactions.commit, last)
    for reader in (Reader(channel, "audit"), Reader(channel, "jobs", shared=True)):
        await until(lambda r=reader: r.has(last), reader)
        await reader.close()
        assert by_partition(reader.received) == [[last]] * PARTITIONS


@pytest.mark.parametrize("release", in_ci([NEWEST], RELEASES))
async def test_a_rolling_upgrade_loses_nothing(tmp_path, release):
    cluster, level = Cluster(tmp_path, release), RELEASES[release]
    async with AsyncExitStack() as stack:
        for member in cluster.members:
            stack.push_async_callback(member.kill)
        await asyncio.gather(*map(start, cluster.members))
        client = await stack.enter_async_context(connect(cluster.addresses, timeout_s=120))
        channel = await client.create_channel(TOPIC, partitions=PARTITIONS)
        events = await client.create_channel("events")
        sender, transactions = (
            Sender(cluster.addresses, "events", "shop"),
            Transactions(cluster.brokers),
        )
        stack.callback(transactions.stop)
        readers = Reader(channel, "audit"), Reader(channel, "jobs", shared=True)
        committed = transactions.committed

        async def make_progress():
            count = len(committed) + 5
            await until(lambda: len(committed) >= count, transactions)
            await until(lambda: all(one.has(committed[count - 1]) for one in readers), *readers)
            await sender.more(20)

        await make_progress()
        await cluster.upgrade(cluster.members[0])
        await make_progress()
        backups = {tmp_path / "mixed": len(committed)}
        caveat = await cluster.back_up_while(make_progress, tmp_path / "mixed")
        assert ("not one moment" in caveat) == (level < HELPS_BACKUPS), caveat
        if level < LEVEL:
            assert "upgrade them first" in await cluster.run("cluster", "upgrade", code=3)
        for member in cluster.members[1:]:
            await cluster.upgrade(member)
            await make_progress()

        if level < LEVEL:
            async with cluster.released_standby():
                assert "coordinator on standby" in await cluster.run("cluster", "upgrade", code=3)
        assert await cluster.run("cluster", "upgrade") == f"the store is at feature level {LEVEL}\n"
        await make_progress()
        backups[tmp_path / "upgraded"] = len(committed)
        assert "not one moment" not in await cluster.run("backup", tmp_path / "upgraded")
        await make_progress()

        transactions.stop()
        await asyncio.wait_for(asyncio.gather(transactions.task, sender.stop()), 120)
        assert transactions.aborted
        await check_readers(channel, transactions, *readers)
        records = await asyncio.to_thread(read, cluster.brokers, TOPIC, range(PARTITIONS))
        assert (
            by_partition(value for own in records for _, value in own) == [committed] * PARTITIONS
        )
        judge(await payloads(events), sender)
        assert not sender.unknown
    for backup, before in backups.items():
        await check_backup(backup, before, committed)
