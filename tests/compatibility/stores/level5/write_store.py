"""Writes a store of feature level 5, which later versions must open.

Copy this folder to a checkout of the release, and run
``python -m tests.compatibility.stores.level5.write_store COMMIT``.

The store has a split log, an added partition, subscriptions, a trim within a batch, a mirror and a
promoted one, ACLs, a password, a default retention and a declared replication factor. It has no
indexed segment, because that takes 64 MiB.

``COMMIT.tar.xz`` also holds a backup from before the last checkpoints, so that a restore has to read
the log records of this level, and what the release itself read from the store.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.compatibility.stores.level3.write_store import QUICK, transactional
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of, login
from tests.compatibility.stores.service.write_store import CENTURY_MS
from tests.integration.streaming_kit import run, up
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.app.streaming import connect
from woodpecker.base.host.ports import free_port
from woodpecker.cli.main import app

PASSWORD = "the password of billing"
ODD = wp.Where(type="odd")


@asynccontextmanager
async def serving(directory, *flags, settings=""):
    """Yield a native client and the options of a Kafka client, and then stop the service cleanly."""
    directory.mkdir(exist_ok=True)
    service = up(directory)
    service.argv = ["env", f"WOODPECKER_TEST_SETTINGS={settings}", *service.argv, *flags]
    service.argv += ["--kafka", f"127.0.0.1:{free_port(count=2)}"]
    try:
        ready = await service.start()
        async with connect(service.address, name="shop") as client:
            yield client, {"bootstrap.servers": ready["kafka"], "log_level": 0}
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()


def create_topics(options, *topics):
    admin = AdminClient(options)
    for created in admin.create_topics(list(topics)).values():
        created.result(TIMEOUT_S)


def produce(options, topic, numbers):
    """Send the numbers in one batch."""
    producer = Producer(options | {"linger.ms": 1000})
    producer.list_topics(topic, TIMEOUT_S)
    for number in numbers:
        producer.produce(topic, b"%d" % number, partition=0)
    assert producer.flush(TIMEOUT_S) == 0


async def send(channel, numbers):
    """Deal the numbers out to the partitions in turn."""
    for index in range(channel.partitions):
        async with channel.partition(index).producer("shop") as producer:
            for number in numbers[index :: channel.partitions]:
                await producer.send(b"%d" % number, type="odd" if number % 2 else "even")


async def acknowledge(subscription, numbers):
    left = set(numbers)
    async with subscription:
        while left:
            message = await anext(subscription)
            if int(message.payload) in left:
                left.remove(int(message.payload))
                await subscription.ack(message)


def write_source(options):
    """Commit the offsets 0, 1, 6 and 7 of two topics. The others below 9 become gaps in a mirror."""
    topics = ["copy.standby", "copy.promoted"]
    create_topics(options, *(NewTopic(name, 1, 1) for name in topics))
    producer = transactional(options, "source")
    for first in (0, 3, 6):
        producer.begin_transaction()
        for topic in topics:
            for offset in (first, first + 1):
                producer.produce(topic, b"%d" % offset)
        assert producer.flush(TIMEOUT_S) == 0
        (producer.abort_transaction if first == 3 else producer.commit_transaction)(TIMEOUT_S)
    with Consumer(options | {"group.id": "billing"}) as member:
        member.commit(offsets=[TopicPartition("copy.standby", 0, 6)], asynchronous=False)


async def write_before_split(store, client, options):
    ask(store, "cluster", "retention", "--age-s", str(CENTURY_MS // 1000))
    events = await client.create_channel("shop.events", partitions=2)
    create_topics(options, NewTopic("shop.orders", 1, 3))
    produce(options, "shop.orders", range(10))
    await send(events, range(12))
    await acknowledge(events.subscribe("gaps"), [0, 1, 4, 7])
    await acknowledge(events.subscribe("odd", where=ODD), [1, 3])
    await acknowledge(events.subscribe("queue", shared=True), range(10))
    await acknowledge(events.subscribe("deleted"), [0])
    await send(await client.alter_channel("shop.events", partitions=3), range(12, 18))
    await client.create_channel("deleted")
    await client.delete_channel("deleted")
    # The archiver needs a few rounds to copy these messages, which both logs will then share.
    await asyncio.sleep(3)


async def write_around_split(store, client, options):
    events = await client.open_channel("shop.events")
    await send(events, range(18, 24))
    ask(store, "cluster", "rebalance")
    await send(events, range(24, 30))
    await acknowledge(events.subscribe("gaps"), [12, 20, 24, 25, 26])
    await events.delete_subscription("deleted")
    admin = AdminClient(options)
    (deleted,) = admin.delete_records([TopicPartition("shop.orders", 0, 4)]).values()
    deleted.result(TIMEOUT_S)


async def write_mirrors(store, options):
    async with serving(store.with_name("source"), "--workers", "1") as (_, source):
        write_source(source)
        run(store, "mirror", "run", source["bootstrap.servers"], "--topics", "copy.*", "--once")
        ask(store, "mirror", "promote", "copy.promoted")
    produce(options, "copy.promoted", [9])


def write_access(store):
    """Return the key of a user who may do everything."""
    words = ["--store", str(store), "user", "password", "billing"]
    assert CliRunner().invoke(app, words, input=PASSWORD).exit_code == 0
    run(store, "acl", "add", "billing", "read", "topic", "shop.*")
    run(store, "acl", "add", "billing", "all", "topic", "shop.events", "--deny")
    return run(store, "user", "add", "admin", "--read=*", "--write=*", "--manage=*").strip()


async def write(root, scratch):
    store = scratch / "store"
    async with serving(scratch, "--workers", "1", "--pchannels", "1", settings=QUICK) as clients:
        await write_before_split(store, *clients)
    async with serving(scratch, "--workers", "2") as (client, options):
        await write_around_split(store, client, options)
        await write_mirrors(store, options)
        key = await asyncio.to_thread(write_access, store)
        found = contents_of(store, login(options["bootstrap.servers"], key))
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
