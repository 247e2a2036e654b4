"""Write a store with everything a version can keep, and pack it: what later versions must open.

Run with the environment of the version whose store it shall be; it uses public names only:

    python tests/compatibility/stores/write_store.py VERSION     makes tests/compatibility/stores/VERSION.tar.xz

The archive holds ``local`` (a directory store with logs, channels and an export), ``cluster`` (three LogStore
nodes of ``woodpecker dev cluster``) and ``contents.json``: what that version itself read from them.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from contents import contents_of

import woodpecker as wp
from woodpecker.streaming import Standalone

HERE = Path(__file__).parent
SMALL = 64 << 10  # segments as small as they may be


def payload(seq: int) -> bytes:
    return b"%d " % seq * (seq * 37 % 300)


async def fill(log: wp.Log, first: int, count: int) -> None:
    """By a writer of its own: a segment at least."""
    async with await log.open_writer() as writer:
        for start in range(first, first + count, 10):
            await writer.append_many([payload(seq) for seq in range(start, start + 10)])


async def die_writing(url: str, mode: str) -> None:
    """A process that ends in the middle: its segment stays open."""
    async with wp.connect(url, background=False) as client:
        log = await client.create_log(f"killed-{mode}", mode=mode)
        writer = await log.open_writer()
        await writer.append_many([payload(seq) for seq in range(30)])
        await asyncio.sleep(1)  # nodes learn what is confirmed; until then no reader sees it
        os._exit(0)


def kill_writer(url: str, mode: str) -> None:
    subprocess.run([sys.executable, __file__, "--die", url, mode], check=True)


async def write_logs(client: wp.Client, directory: Path) -> None:
    """Each kind a directory has, sealed and open, with cursors, a trim, producers, compression and an end."""
    for mode in ("file", "object"):
        for compression in ("none", "zstd", "lz4"):
            log = await client.create_log(
                f"{mode}-{compression}", mode=mode, compression=compression, segment_max_bytes=SMALL
            )
            await fill(log, 0, 200)
    await client.run_background()  # all of this is sealed; what follows is not
    for name in await client.list_logs():
        await fill(await client.open_log(name), 200, 40)
    moved = await client.create_log("moved", mode="file", attributes={"team": "billing"})
    await fill(moved, 0, 20)
    await moved.alter(mode="object", retention_age_s=10**9)
    await fill(moved, 20, 20)
    cursor = await moved.cursor("billing")
    await cursor.commit(17)
    trimmed = await client.open_log("file-none")
    await trimmed.trim(before=30)
    ended = await client.create_log("ended")
    async with await ended.open_writer() as writer:
        await writer.append(b"last", headers=[("id", "7"), ("id", "8")], timestamp_us=5)
    await ended.end()
    produced = await client.create_log("produced")
    async with await produced.open_writer(producer="importer") as writer:
        await writer.append_many([b"a", b"b"], sequence=0)
        await writer.append_many([b"c"], sequence=1)
    await moved.export(str(directory / "moved.export"))


async def write_channels(client: wp.Client) -> None:
    """Messages with keys and properties, transactions, a large one, a subscription, a deleted channel."""
    async with Standalone(client) as service, service.connect() as streaming:
        channel = await streaming.create_channel("orders", attributes={"team": "billing"})
        async with channel.producer("importer") as producer:
            for number in range(50):
                await producer.send(
                    payload(number), key=b"%d" % (number % 5), type="order", properties={"n": "1"}
                )
            async with producer.transaction() as transaction:
                await transaction.send(b"debit")
                await transaction.send(b"credit")
        async with channel.producer() as producer:
            await producer.send(bytes(5 << 20))
        async with channel.subscribe("mailer", start="earliest") as subscription:
            for _ in range(12):
                await subscription.ack(await anext(subscription))
        await streaming.create_channel("empty", retention_age_s=10**9)
        await streaming.create_channel("gone")
        await streaming.delete_channel("gone")
        await streaming.broadcast(["orders", "empty"], b"to all", key="b-1")


async def write_local(directory: Path) -> dict[str, Any]:
    directory.mkdir()
    async with wp.connect(f"file://{directory}/store", background=False) as client:
        await write_logs(client, directory)
        await write_channels(client)
    for mode in ("file", "object"):
        kill_writer(f"file://{directory}/store", mode)
    async with wp.connect(f"file://{directory}/store", read_only=True) as client:
        found = await contents_of(client)
    async with wp.connect(f"file://{directory}/store", background=False) as client:
        return found | await contents_of(client, channels=True)


async def write_quorum(url: str) -> dict[str, Any]:
    async with wp.connect(url) as client:
        log = await client.create_log("events", mode="quorum", segment_max_bytes=SMALL)
        await fill(log, 0, 200)
        await fill(log, 200, 40)
        await asyncio.to_thread(kill_writer, url, "quorum")
        return await contents_of(client)


def write_cluster(directory: Path) -> dict[str, Any]:
    """Stopped like a service that is updated: by SIGTERM."""
    args = ["-m", "woodpecker", "dev", "cluster", "--dir", str(directory), "--json"]
    directory.mkdir()
    with subprocess.Popen([sys.executable, *args], stdout=subprocess.PIPE) as cluster:
        assert cluster.stdout is not None
        url: str = json.loads(cluster.stdout.readline())["url"]
        try:
            return asyncio.run(write_quorum(url))
        finally:
            cluster.send_signal(signal.SIGTERM)
            cluster.wait(60)


def main() -> None:
    if sys.argv[1] == "--die":
        asyncio.run(die_writing(*sys.argv[2:]))
    target = HERE / f"{sys.argv[1]}.tar.xz"
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch) / "written"
        root.mkdir()
        local = asyncio.run(write_local(root / "local"))
        cluster = write_cluster(root / "cluster")
        (root / "contents.json").write_text(
            json.dumps({"local": local, "cluster": cluster}, indent=1)
        )
        sparse = Path(scratch) / "sparse"  # journals reserve room that holds nothing
        subprocess.run(["cp", "-a", "--sparse=always", str(root), str(sparse)], check=True)
        packed = ["tar", "-C", str(sparse), "--sparse", "-cJf", str(target), "."]
        subprocess.run(packed, check=True, env={**os.environ, "XZ_OPT": "-9"})
    sys.stdout.write(f"{target}: {target.stat().st_size:,} bytes\n")


if __name__ == "__main__":
    main()
