"""Write a store with all that programs that speak Kafka leave behind, and pack it: what later versions must open.

    python tests/compatibility/stores/offsets/write_store.py NAME     makes tests/compatibility/stores/offsets/NAME.tar.xz

It holds ``store`` and ``contents.json``: what the version that wrote it read from it.
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from contents import Ports, contents_of, ports_of, send

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.core.groups.records import Committed, Generation, Member
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.metadata.features import raise_level
from woodpecker.streaming.metadata.store import StreamRecords


async def write_older(url: str) -> None:
    """A channel from before offsets were counted."""
    async with wp.connect(url, background=False) as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        await records.change(FEATURES, lambda _: Features(level=1))
        async with Standalone(store) as service, service.connect() as client:
            channel = await client.create_channel("older")
            async with channel.producer() as producer:
                await producer.send_many([b"%d" % number for number in range(20)])
                async with producer.transaction() as transaction:
                    await transaction.send(b"20")
                    await transaction.send(b"21")
        await raise_level(records)


async def write_newer(ports: Ports) -> None:
    """Both kinds of messages, a session, a cut, groups."""
    topic = await ports.topics.create("orders", 3, {"retention.ms": "999999999000", "x": "1"})
    await ports.topics.create("_internal", 1, {})
    await ports.topics.configure("orders", {"x": "2"})
    first = await ports.partition("orders")
    for number in range(10):
        await send(first, b"%d" % number, b"+", sequence=2 * number)
    await first.delete_records(3)
    await send(await ports.partition("orders", 2), b"a", b"b", b"c")
    await send(await ports.partition("_internal"), b"hidden")
    await send(await ports.partition("older"), b"22")
    channel = await ports.streaming.open_channel("orders:1")
    async with channel.producer() as producer:
        await producer.send(b"ours", key=b"k", type="t", properties={"p": "1"})
    vcid = topic.partitions[0].vcid
    readers, left = ports.groups.log_of("readers"), ports.groups.log_of("left")
    members = (Member(id="m-1", instance="i", client="c", host="h", session_timeout_ms=10_000),)
    generation = Generation(
        number=4, protocol_type="consumer", protocol="range", leader="m-1", members=members
    )
    await readers.record("readers", generation)
    await readers.commit("readers", {vcid: Committed(offset=7, leader_epoch=1, metadata="m")})
    await left.commit("left", {vcid: Committed(offset=2, leader_epoch=-1, metadata="")})


async def write(directory: Path) -> None:
    url = f"file://{directory}/store"
    await write_older(url)
    async with ports_of(url) as ports:
        await write_newer(ports)
    async with ports_of(url) as ports:
        found = await contents_of(ports)
    (directory / "contents.json").write_text(json.dumps(found, indent=1))


def main() -> None:
    target = Path(__file__).parent / f"{sys.argv[1]}.tar.xz"
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch) / "written"
        root.mkdir()
        asyncio.run(write(root))
        packed = ["tar", "-C", str(root), "--sparse", "-cJf", str(target), "."]
        subprocess.run(packed, check=True, env={**os.environ, "XZ_OPT": "-9"})
    sys.stdout.write(f"{target}: {target.stat().st_size:,} bytes\n")


if __name__ == "__main__":
    main()
