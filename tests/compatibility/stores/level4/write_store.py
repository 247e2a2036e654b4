"""Writes a store of feature level 4, which later versions must open.

Run it in a checkout of the release: ``python -m tests.compatibility.stores.level4.write_store COMMIT``.

The store has a work queue with finished, returned, dead and undelivered messages, one whose dead
letter is not sent yet, and a share group. ``COMMIT.tar.xz`` also holds a backup of it.
"""

import asyncio
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from confluent_kafka import ShareConsumer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from tests.compatibility.stores.level3.write_store import serve
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask

from woodpecker.app.streaming import connect

JOBS = [b"finished", b"returned", b"dead", b"finished too", b"new"]


async def send(channel, payloads):
    async with channel.producer() as producer:
        for payload in payloads:
            await producer.send(payload, key=payload)


async def write_queues(client):
    channel = await client.open_channel("jobs")
    options = {"ack_wait_s": 90, "max_deliveries": 7, "ordered": "key"}
    async with channel.subscribe("resize", shared=True, dead_letters="failed", **options) as jobs:
        finished, returned, dead, finished_too = [await anext(jobs) for _ in range(4)]
        await jobs.ack([finished, finished_too])
        await jobs.nack(returned, delay_s=1)
        await jobs.reject(dead, reason="too large")
    while not (await channel.describe_queue("resize")).dead:
        await asyncio.sleep(0.1)
    async with channel.subscribe("scan", shared=True, dead_letters="missing") as jobs:
        await client.delete_channel("missing")
        await jobs.reject(await anext(jobs), reason="infected")


def write_share_group(options):
    admin = AdminClient(options)
    earliest = ConfigEntry(
        "share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET
    )
    resource = ConfigResource(ResourceType.GROUP, "mailer", incremental_configs=[earliest])
    admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)
    with ShareConsumer(options | {"group.id": "mailer"}) as member:
        member.subscribe(["jobs"])
        left = len(JOBS) - 1
        while left:
            left -= len(member.poll(1))
        member.commit_sync()


async def write(root, scratch):
    store = scratch / "store"
    service, options = await serve(scratch)
    try:
        async with asyncio.timeout(TIMEOUT_S), connect(service.address) as client:
            channel = await client.create_channel("jobs")
            await send(channel, JOBS[:-1])
            await write_queues(client)
            await asyncio.to_thread(write_share_group, options)
            await send(channel, JOBS[-1:])
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()
    ask(store, "backup", str(root / "backup"))
    store.rename(root / "store")


def main():
    target = Path(__file__).with_name(f"{sys.argv[1]}.tar.xz")
    with tempfile.TemporaryDirectory() as root, tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(root), Path(scratch)))
        subprocess.run(["tar", "-C", root, "--sparse", "-cJf", str(target), "."], check=True)


if __name__ == "__main__":
    main()
