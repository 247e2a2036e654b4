"""Writes a store of feature level 6, which later versions must open.

Copy this folder to a checkout of the release, and run
``python -m tests.compatibility.stores.level6.write_store COMMIT``.

The store has topics with the modes ``object`` and ``file``, a protected topic, a quota on reading,
a promoted mirror and a reverted one, a group that has moved in part, a user without a key, and a log
with a replica's snapshot. Mode ``quorum`` would need three members.

``COMMIT.tar.xz`` also holds a backup in a directory, a place with two backups, an Iceberg table whose
sink has yet to read six messages, and what the release itself read from the store. The backups are
from before the last checkpoints, so that a restore has to read the log records of this level.
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest.mock import patch

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import NewTopic
from tests.compatibility.stores.level5.write_store import create_topics, produce, send, serving
from tests.compatibility.stores.service.contents import ask, contents_of, login
from tests.integration.streaming_kit import run

import woodpecker as wp

COPIES = ("copy.promoted", "copy.reverted")


def commit(options, offsets):
    with Consumer(options | {"group.id": "billing"}) as member:
        found = [TopicPartition(topic, 0, offset) for topic, offset in offsets.items()]
        member.commit(offsets=found, asynchronous=False)


def replica_of(log, state):
    """Return a replica that collects the log's payloads in a bytearray."""
    return log.replica(
        lambda entry: state.extend(entry.payload),
        name="state",
        save=lambda file: file.write(state),
        load=lambda file: state.extend(b"snapshot:" + file.read()),
    )


async def write_snapshot(store):
    async with wp.connect(store) as client:
        log = await client.create_log("ledger")
        async with replica_of(log, bytearray()) as replica, log.open_writer(standby=True) as writer:
            await replica.wait_for(await writer.append(b"a"))
            await replica.snapshot()
            await writer.append(b"b")


async def write_channels(root, client, options):
    # The fast tier imports this module without pyiceberg.
    from tests.compatibility.stores.level6.lake import copy_to_table

    events = await client.create_channel("shop.events", partitions=2, mode="object")
    await send(events, range(12))
    await copy_to_table(client, root)
    await send(events, range(12, 18))
    settings = {"woodpecker.mode": "file", "woodpecker.protected": "true"}
    create_topics(options, NewTopic("shop.orders", 1, 1, config=settings))
    produce(options, "shop.orders", range(10))


async def write_mirrors(store, options):
    async with serving(store.with_name("source"), "--workers", "1") as (_, source):
        create_topics(source, *(NewTopic(name, 1, 1) for name in COPIES))
        for name in COPIES:
            produce(source, name, range(4))
        commit(source, dict.fromkeys(COPIES, 2))
        run(store, "mirror", "run", source["bootstrap.servers"], "--topics", "copy.*", "--once")
        ask(store, "mirror", "promote", "copy.*", "--watch", "0s")
        ask(store, "mirror", "revert", "copy.reverted")
    commit(options, {"copy.promoted": 3})


def write_access(store):
    """Return the key of a user who may do everything."""
    run(store, "quota", "set", "shop.*", "--read-rate", "20MB/s")
    key = run(store, "user", "add", "admin", "--read=*", "--write=*", "--manage=*").strip()
    run(store, "user", "add", "CN=lee,O=shop", "--no-key", "--read=shop.*")
    return key


async def write(root, scratch):
    store, place = scratch / "store", (root / "place").as_uri()
    await write_snapshot(store)
    async with serving(scratch, "--workers", "1") as (client, options):
        await write_channels(root, client, options)
        ask(store, "backup", place)
        await write_mirrors(store, options)
        key = await asyncio.to_thread(write_access, store)
        found = contents_of(store, login(options["bootstrap.servers"], key))
        ask(store, "backup", place)
        ask(store, "backup", str(root / "backup"))
    store.rename(root / "store")
    (root / "contents.json").write_text(json.dumps(found, indent=1))
    (root / "admin.key").write_text(key)


def main():
    target = Path(__file__).with_name(f"{sys.argv[1]}.tar.xz")
    with tempfile.TemporaryDirectory() as root, tempfile.TemporaryDirectory() as scratch:
        # The audit trail names the user and the host that ran a command.
        os.environ.update(LOGNAME="operator", XDG_STATE_HOME=scratch)
        with patch("socket.gethostname", return_value="example"):
            asyncio.run(write(Path(root), Path(scratch)))
        flags = ["--sparse", "--owner=0", "--group=0", "--numeric-owner"]
        subprocess.run(["tar", "-C", root, *flags, "-cJf", str(target), "."], check=True)


if __name__ == "__main__":
    main()
