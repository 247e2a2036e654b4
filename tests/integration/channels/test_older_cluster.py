"""This version takes over from a cluster of release 0.6.0, but only once that has ended [C1100]."""

import asyncio
import json
import os
import signal
import sqlite3
import subprocess
from contextlib import closing

import pytest
from tests.integration.released_kit import released_env
from tests.integration.streaming_kit import Serving
from tests.processes import COMMAND, clean_env

from woodpecker.streaming.core.features import LEVEL, OLDEST_SERVED
from woodpecker.testing.servers.process import free_port, wait_until_stopped

RELEASE, RELEASE_LEVEL = "a67b9443", 10
OLD = [f"old-{number}" for number in range(12)]


class Cluster:
    """Members with journals on one store. ``old`` and ``new`` are the versions' environments."""

    def __init__(self, directory):
        self.directory, self.members = directory, []
        self.store = "--store", str(directory / "store")
        self.old, self.new = released_env(RELEASE), clean_env()

    def member(self, env, name):
        member = Serving(self.directory, f"{name}.{len(self.members)}", *self.store, "up")
        member.argv = [
            "env", f"PYTHONPATH={env.get('PYTHONPATH', '')}",
            "WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES=16777216", *member.argv,
            "--advertise", "127.0.0.1", "--port", member.address.rpartition(":")[2],
            "--name", name, "--dir", str(self.directory / name), "--kafka", "off",
            "--journal-port", str(free_port()),
        ]  # fmt: skip
        self.members.append(member)
        return member

    async def run(self, env, *words, lines=(), code=0):
        done = await asyncio.to_thread(
            subprocess.run, [*COMMAND, *self.store, *words], input="\n".join(lines), env=env,
            capture_output=True, text=True, timeout=120, check=False,
        )  # fmt: skip
        assert done.returncode == code, done.stderr
        return done.stderr if code else done.stdout

    async def level(self):
        return json.loads(await self.run(self.new, "--output", "json", "cluster", "status"))[
            "features"
        ]


def pause(pid, database):
    """Stop a process while it does not hold the lock of SQLite, which would block all others."""
    with closing(sqlite3.connect(database, timeout=30, isolation_level=None)) as db:
        db.execute("BEGIN IMMEDIATE")
        os.kill(pid, signal.SIGSTOP)
        wait_until_stopped(pid)


@pytest.fixture
def cluster(tmp_path):
    found = Cluster(tmp_path)
    yield found
    for member in found.members:
        member.cleanup()


async def test_a_running_cluster_is_refused_and_a_killed_one_opens_whole(cluster):
    old = [cluster.member(cluster.old, name) for name in "ab"]
    for member in old:
        await member.start()
    await cluster.run(cluster.old, "channel", "create", "orders", "--partitions", "4")
    await cluster.run(cluster.old, "produce", "orders", lines=OLD)
    read = "subscribe", "orders", "mailer"
    done = (await cluster.run(cluster.old, *read, "--limit", "5")).split()

    early = cluster.member(cluster.new, "c")
    with pytest.raises(AssertionError):
        await early.start()
    assert "runs a release before 0.7.0" in early.log
    assert "stop all members, back up the store with the old version" in early.log
    assert "stop all members" in await cluster.run(cluster.new, "user", "add", "shop", code=3)
    await cluster.run(cluster.old, "produce", "orders", lines=["last"])
    assert await cluster.level() == RELEASE_LEVEL

    for member in old:
        await member.kill()
    new = [cluster.member(cluster.new, name) for name in "ab"]
    await asyncio.gather(*(member.start() for member in new))
    assert await cluster.level() == OLDEST_SERVED
    await cluster.run(cluster.new, "produce", "orders", lines=["new"])
    everything = sorted([*OLD, "last", "new"])
    assert sorted((await cluster.run(cluster.new, "consume", "orders")).split()) == everything
    assert (
        sorted(
            done
            + (await cluster.run(cluster.new, *read, "--limit", str(len(everything) - 5))).split()
        )
        == everything
    )

    with pytest.raises(AssertionError, match=f"feature level {OLDEST_SERVED}"):
        await cluster.member(cluster.old, "d").start()


async def test_a_paused_member_ends_when_it_wakes_up_and_nothing_is_lost(cluster):
    paused = cluster.member(cluster.old, "a")
    await paused.start()
    await cluster.run(cluster.old, "channel", "create", "orders")
    await cluster.run(cluster.old, "produce", "orders", lines=OLD)
    await asyncio.to_thread(pause, paused.pid, cluster.directory / "store/metadata.sqlite")
    await cluster.member(cluster.new, "b").start()
    await cluster.run(cluster.new, "produce", "orders", lines=["new"])
    assert await paused.end(signal.SIGCONT) != 0
    assert (await cluster.run(cluster.new, "consume", "orders")).split() == [*OLD, "new"]
    assert f"feature level {LEVEL}" in await cluster.run(cluster.new, "cluster", "upgrade")
