"""Writes a store of feature level 3, which later versions must open.

Run it in a checkout of the release: ``python -m tests.compatibility.stores.level3.write_store COMMIT``.

The store has archived, compacted and trimmed logs, and a checkpoint in which every table of level 3
has rows. ``COMMIT.tar.xz`` also holds a backup of it, and what the release itself read from it.
"""

import asyncio
import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of
from tests.compatibility.stores.service.write_store import CENTURY_MS, write_channels
from tests.integration.streaming_kit import up

QUICK = (
    "archive_interval_ms=200,archive_min_age_ms=0,checkpoint_age_ms=200,"
    "free_interval_ms=200,free_patience_ms=1"
)
COMPACTED = {
    "cleanup.policy": "compact",
    "min.cleanable.dirty.ratio": "0",
    "delete.retention.ms": str(CENTURY_MS),
}
TOPICS = {"shop.orders": (2, {"retention.bytes": "1000000"}), "shop.state": (1, COMPACTED)}
KEYS = 4


def transactional(options, name):
    producer = Producer(options | {"transactional.id": name, "compression.type": "zstd"})
    producer.init_transactions(TIMEOUT_S)
    return producer


def write_transaction(producer, number):
    producer.begin_transaction()
    for key in range(KEYS):
        producer.produce("shop.orders", b"order %d" % number, b"%d" % key, partition=key % 2)
        producer.produce("shop.state", None if key == 0 else b"state %d" % number, b"%d" % key)
    assert producer.flush(TIMEOUT_S) == 0


def write_history(options):
    admin = AdminClient(options)
    topics = [NewTopic(name, count, 1, config=config) for name, (count, config) in TOPICS.items()]
    for created in admin.create_topics(topics).values():
        created.result(TIMEOUT_S)
    producer = transactional(options, "shop.history")
    for number in range(12):
        write_transaction(producer, number)
        if number % 3 == 1:
            producer.abort_transaction(TIMEOUT_S)
        else:
            producer.commit_transaction(TIMEOUT_S)


def wait_until_compacted(store, options):
    for _ in range(TIMEOUT_S):
        if contents_of(store, options)["records"]["shop.state/0"]["count"] == KEYS:
            # The log is trimmed a few steps later.
            time.sleep(5)
            return
        time.sleep(1)
    raise TimeoutError("shop.state was not compacted")


def leave_unfinished(options):
    """Returns a group member, and a producer whose transaction is open behind an aborted one."""
    settings = {"group.protocol": "consumer", "auto.offset.reset": "earliest"}
    member = Consumer(options | settings | {"group.id": "shop.mailer"})
    member.subscribe(["shop.orders"])
    assert len(member.consume(10, TIMEOUT_S)) == 10
    member.commit(asynchronous=False)
    producer = transactional(options, "shop.unfinished")
    write_transaction(producer, 100)
    producer.abort_transaction(TIMEOUT_S)
    write_transaction(producer, 101)
    offsets = [TopicPartition("shop.orders", 0, 40)]
    producer.send_offsets_to_transaction(offsets, member.consumer_group_metadata(), TIMEOUT_S)
    return member, producer


async def serve(scratch, settings=""):
    service = up(scratch)
    variable = f"WOODPECKER_TEST_SETTINGS={settings}"
    service.argv = ["env", variable, *service.argv, "--kafka", "127.0.0.1:0"]
    return service, {"bootstrap.servers": (await service.start())["kafka"], "log_level": 0}


async def write(root, scratch):
    store = scratch / "store"
    service, options = await serve(scratch, QUICK)
    try:
        write_history(options)
        write_channels(store)
        wait_until_compacted(store, options)
        assert await service.end(signal.SIGTERM) == 0
        service, options = await serve(scratch)
        found = contents_of(store, options)
        clients = leave_unfinished(options)
        found["groups"] = committed_before(clients[0], found["groups"])
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()
    ask(store, "backup", str(root / "backup"))
    store.rename(root / "store")
    (root / "contents.json").write_text(json.dumps(found, indent=1))


def committed_before(member, groups):
    """Adds the member's positions, because its offsets cannot be fetched while some are pending."""
    positions = member.position([TopicPartition("shop.orders", index) for index in range(2)])
    mine = {f"{one.topic}/{one.partition}": one.offset for one in positions if one.offset >= 0}
    return groups | {"shop.mailer": mine}


def main():
    target = Path(__file__).with_name(f"{sys.argv[1]}.tar.xz")
    with tempfile.TemporaryDirectory() as root, tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(root), Path(scratch)))
        subprocess.run(["tar", "-C", root, "--sparse", "-cJf", str(target), "."], check=True)


if __name__ == "__main__":
    main()
