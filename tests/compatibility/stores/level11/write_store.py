"""Write a store of feature level 11 and its backups: what later versions must open.

Everything happens twice. The first round ends up in archives and a checkpoint, and the second stays
in the log. ``outdated.sqlite`` is the metadata from before the second round and a user's removal.

python -m tests.compatibility.stores.level11.write_store NAME     makes tests/compatibility/stores/level11/NAME.tar.xz
"""

import asyncio
import json
import os
import sqlite3
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.stores.level7.write_store import anonymous, ignore
from tests.compatibility.stores.level9.write_store import SETTINGS, until
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming import Standalone, standalone
from woodpecker.tools import backup

# Successive snapshots share these parts, which all differ and still compress well.
FILLER = b"".join(bytes([number]) * (64 << 10) for number in range(3))
KEYS = [f"user-{number}" for number in range(8)]
# The replicas of ``accounts``: the method of ``State`` that opens each, and its partition.
REPLICAS = {
    "memory": ("in_memory", None),
    "files": ("in_files", None),
    "guest": ("in_memory", None),
    "shard": ("in_memory", 1),
}


class State:
    """The payloads that a replica has applied. ``loaded`` are those from its snapshot."""

    def __init__(self):
        self.payloads, self.loaded = [], None

    def apply(self, messages):
        self.payloads += [one.payload.decode() for one in messages]

    def _encoded(self):
        return " ".join(self.payloads).encode()

    def _replace(self, filler, encoded):
        assert filler == FILLER
        self.payloads = encoded.decode().split()
        self.loaded = sorted(self.payloads)

    def in_memory(self):
        return {
            "save": lambda file: file.write(FILLER + self._encoded()),
            "load": lambda file: self._replace(file.read(len(FILLER)), file.read()),
        }

    def in_files(self):
        def checkpoint(path):
            (path / "tables/empty").mkdir(parents=True)
            (path / "tables/filler").write_bytes(FILLER)
            (path / "payloads").write_bytes(self._encoded())
            (path / "lock").touch()

        def restore(path):
            found = sorted(one.relative_to(path).as_posix() for one in path.rglob("*"))
            assert found == ["lock", "payloads", "tables", "tables/empty", "tables/filler"]
            self._replace((path / "tables/filler").read_bytes(), (path / "payloads").read_bytes())

        return {"checkpoint": checkpoint, "restore": restore, "resume": None}

    def follow(self, accounts, name, **options):
        kind, number = REPLICAS[name]
        channel = accounts if number is None else accounts.partition(number)
        # The stored snapshots are old, so a replica would otherwise replace them as it starts.
        options |= {"snapshot_every_s": None, **getattr(self, kind)()}
        return channel.replica(self.apply, name=name, trim=True, **options)


async def send_to_both(accounts, word):
    for number in range(2):
        async with accounts.partition(number).producer() as producer:
            await producer.send(f"{word}-{number}".encode())


async def save_and_trim(store, client, words):
    """Let each replica save after each word. Return the last bookmark of ``memory``."""
    accounts = await client.create_channel("accounts", partitions=2, exist_ok=True)
    log, bookmarks = await store.create_log("accounts-state", exist_ok=True), {}
    for word in words:
        await send_to_both(accounts, word)
        for name in REPLICAS:
            options = {"snapshots": log} if name == "guest" else {}
            async with State().follow(accounts, name, **options) as replica:
                await replica.snapshot()
                bookmarks[name] = replica.bookmark
    return bookmarks["memory"]


async def write_with_conditions(client, key):
    """One batch is accepted, one refused, and one both. Return the first and last of the key's writes."""
    orders = await client.create_channel("orders", exist_ok=True)
    async with orders.producer(f"till-{key}") as producer:
        opened = await producer.send(b"open", key=key)
        paid = await producer.send(b"paid", key=key, unchanged_since=opened)
        alone = producer.send(b"refused alone", key=key, unchanged_since=opened)
        outcomes = await asyncio.gather(alone, return_exceptions=True)
        together = [
            producer.submit(payload, key=key, unchanged_since=paid)
            for payload in (b"packed", b"refused in a batch")
        ]
        outcomes += await asyncio.gather(*together, return_exceptions=True)
    assert list(map(type, outcomes)) == [wp.Conflict, wp.Position, wp.Conflict], outcomes
    return [opened.to_string(), outcomes[1].to_string()]


async def click(client, number):
    async with (await client.open_channel("clicks")).producer() as producer:
        for key in KEYS:
            await producer.send(b"%d" % number, key=key)


async def grow(client, partitions):
    await client.alter_channel("clicks", partitions=partitions)
    await click(client, partitions)


async def reject_a_job(client):
    """Return the job's id, which its dead letter names."""
    jobs = await client.create_channel("jobs")
    async with jobs.producer() as producer:
        await producer.send(b"job")
    async with jobs.subscribe("resize", shared=True) as queue:
        await queue.reject(job := await anext(queue), reason="too large")
    while not (await jobs.describe_queue("resize")).dead:
        await asyncio.sleep(0.1)
    return job.id


async def first_round(store):
    with patch.object(standalone, "SETTINGS", SETTINGS):
        async with Standalone(store) as service, service.connect() as client:
            await save_and_trim(store, client, ["a", "b"])
            facts = {"archived": await write_with_conditions(client, "archived")}
            await client.create_channel("clicks", partitions=2)
            await click(client, 2)
            await grow(client, 3)
            leader = service._member.node.owners["p0"].leader
            end = await (await store.open_log("stream.p0")).tail()
            await until(lambda: leader.earliest >= end)
    return facts


async def second_round(store, directory):
    async with (
        Standalone(store) as service,
        service.connect() as client,
        backup.open_place((directory / "place").as_uri(), creates=True) as place,
    ):
        facts = {"bookmark": await save_and_trim(store, client, ["c", "d"])}
        await send_to_both(await client.open_channel("accounts"), "e")
        facts["in the log"] = await write_with_conditions(client, "in the log")
        await grow(client, 5)
        facts["job"] = await reject_a_job(client)
        # The catalog names the store, and the sample should not name a temporary directory.
        with patch.object(store.environment, "url", "s3://bucket/wal"):
            await backup.back_up_to(store, place, ignore)
            await backup.back_up(store, directory / "backup", ignore)
    return facts


async def on_the_store(directory, function, *args):
    async with wp.connect(directory / "store") as store:
        return await function(store, *args)


def write(directory: Path) -> None:
    facts, cli = asyncio.run(on_the_store(directory, first_round)), Cli(str(directory / "store"))
    for name in ("stays", "leaves"):
        assert cli("user", "add", name, "--read=*").exit_code == 0
    with (
        closing(sqlite3.connect(directory / "store/metadata.sqlite")) as metadata,
        closing(sqlite3.connect(directory / "outdated.sqlite")) as copy,
    ):
        metadata.backup(copy)
    assert cli("user", "remove", "leaves").exit_code == 0
    facts |= asyncio.run(on_the_store(directory, second_round, directory))
    (directory / "facts.json").write_text(json.dumps(facts, indent=1))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        # Snapshots and the audit trail name the host, and the latter also the user.
        os.environ.update(LOGNAME="operator", XDG_STATE_HOME=scratch)
        with patch("socket.gethostname", return_value="example"):
            write(Path(scratch))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "outdated.sqlite", "backup", "place", "facts.json"):
                archive.add(Path(scratch, name), name, filter=anonymous)
