"""Writes a store with topics, groups, users and quotas, which later versions must open.

Run it in a checkout of the release: ``python -m tests.compatibility.stores.service.write_store COMMIT``.

The archive ``COMMIT.tar.xz`` holds the store, a backup of it, the keys of its users, and
``contents.json``, which is what the release itself read from the store.
"""

import asyncio
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of, login
from tests.integration.cluster_kit import command
from tests.integration.streaming_kit import up

CENTURY_MS = 100 * 365 * 86_400_000
TOPICS = {
    "shop.orders": (3, {"retention.ms": str(CENTURY_MS)}),
    # 81fc9c8 stores these settings and applies none. An upgrade must not start to apply them.
    "shop.state": (
        1,
        {
            "cleanup.policy": "compact",
            "retention.bytes": "1000",
            "max.message.bytes": "1000",
            "message.timestamp.type": "LogAppendTime",
        },
    ),
    "pay.secret": (1, {}),
    "empty": (2, {}),
}


def write_topics(options):
    admin = AdminClient(options)
    topics = [NewTopic(name, count, 1, config=config) for name, (count, config) in TOPICS.items()]
    for created in admin.create_topics(topics).values():
        created.result(TIMEOUT_S)
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        producer = Producer(options | {"enable.idempotence": True, "compression.type": codec})
        for number in range(60):
            value = f"{codec} order {number} ".encode() * 5
            producer.produce("shop.orders", value, b"%d" % number, headers={"codec": codec})
        for number in range(20):
            producer.produce("shop.state", None if number % 7 == 0 else codec, b"%d" % (number % 4))
        producer.produce("pay.secret", codec)
        assert producer.flush(TIMEOUT_S) == 0
    for deleted in admin.delete_records([TopicPartition("shop.orders", 1, 10)]).values():
        deleted.result(TIMEOUT_S)


def write_groups(options):
    member = Consumer(options | {"group.id": "shop.mailer", "auto.offset.reset": "earliest"})
    member.subscribe(["shop.orders"])
    assert len(member.consume(150, TIMEOUT_S)) == 150
    member.commit(asynchronous=False)
    member.close()
    outsider = Consumer(options | {"group.id": "billing"})
    outsider.commit(offsets=[TopicPartition("pay.secret", 0, 3)], asynchronous=False)
    outsider.close()


def write_channels(store):
    ask(store, "channel", "create", "shop.events", "--partitions", "2", "--attribute", "team=shop")
    ask(store, "channel", "create", "large", "--own-log")
    lines = b"".join(b'{"id": %d}\n' % number for number in range(40))
    for name in ("shop.events", "large"):
        command("--store", str(store), "produce", name, "--key-from", "id", stdin=lines)
    command("--store", str(store), "subscribe", "shop.events", "indexer", "--limit", "15")


def write_users(store):
    """Adds users and a quota, and returns the credentials by user."""
    grants = {
        "admin": ["--read", "*", "--write", "*", "--manage", "*", "--operate"],
        "shop": ["--read", "shop.*", "--write", "shop.*"],
        "lee": ["--certificate", "lee", "--read", "pay.secret"],
    }
    keys = {name: ask(store, "user", "add", name, *grants[name])["credential"] for name in grants}
    ask(store, "quota", "set", "shop.*", "--rate", "5MB/s", "--kept", "1GB", "--channels", "100")
    return keys


async def write(root, scratch):
    store = scratch / "store"
    service = up(scratch)
    service.argv += ["--kafka", "127.0.0.1:0"]
    try:
        options = {"bootstrap.servers": (await service.start())["kafka"]}
        write_topics(options)
        write_groups(options)
        write_channels(store)
        keys = write_users(store)
        assert await service.end(signal.SIGTERM) == 0
        found = contents_of(store, login((await service.start())["kafka"], keys["admin"]))
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()
    ask(store, "backup", str(root / "backup"))
    store.rename(root / "store")
    (root / "keys.json").write_text(json.dumps(keys))
    (root / "contents.json").write_text(json.dumps(found, indent=1))


def main():
    target = Path(__file__).with_name(f"{sys.argv[1]}.tar.xz")
    with tempfile.TemporaryDirectory() as root, tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(root), Path(scratch)))
        subprocess.run(["tar", "-C", root, "--sparse", "-cJf", str(target), "."], check=True)


if __name__ == "__main__":
    main()
