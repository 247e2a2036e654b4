"""Write a store of feature level 10 and its backup: what later versions must open.

Each partition of ``rows`` has one barrier in its archive and one in its log. The records of the
second expire. The first sample, ef29041b, has only that channel.

python -m tests.compatibility.stores.level10.write_store NAME     makes tests/compatibility/stores/level10/NAME.tar.xz
"""

import asyncio
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.stores.level7.write_store import anonymous, ignore
from tests.compatibility.stores.level9.write_store import SETTINGS, until

import woodpecker as wp
from woodpecker.streaming import Standalone, standalone
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.sources import DirectorySource

FORGED = b'{"id":1,"offset":1,"barrier":true,"partitions":[0]}'


async def repeat_and_forge(client):
    """The key of the repeat names two broadcasts, and the forged origin is stored renamed."""
    await client.create_channel("schemas")
    await client.broadcast(["schemas"], b"schema", key="again", remember_s=100 * 365 * 86_400)
    await client.delete_channel("schemas")
    schemas = await client.create_channel("schemas")
    await client.broadcast(["schemas"], b"schema", key="again")
    async with schemas.producer() as producer:
        await producer.send(b"forged", properties={"woodpecker.broadcast": FORGED})


async def save_and_trim(store, client):
    """Leave each partition's first message only in a snapshot. Return the next ones' positions."""
    accounts, saved = await client.create_channel("accounts", partitions=2), []

    async def send(payload):
        for number in range(2):
            async with accounts.partition(number).producer() as producer:
                yield await producer.send(payload)

    async with accounts.replica(
        saved.extend,
        name="state",
        save=lambda file: file.write(b" ".join(one.payload for one in saved)),
        load=lambda _: None,
        snapshots=await store.create_log("accounts-state"),
        trim=True,
        keep_snapshots=1,
    ) as replica:
        async for position in send(b"saved"):
            await replica.wait_for(position)
        await replica.snapshot()
    return [position.to_string() async for position in send(b"later")]


async def restore_a_copy(store, client, path):
    """The fork of the copy names the partitions of its original."""
    await backup.back_up(store, path, ignore)
    parts = Parts(channels={"restored": "accounts"})
    await restore_parts(store, client.environment, DirectorySource(path), parts, ignore)


async def write(directory: Path) -> None:
    async with wp.connect(directory / "store") as store:
        with patch.object(standalone, "SETTINGS", SETTINGS):
            async with Standalone(store) as service, service.connect() as client:
                rows = await client.create_channel("rows", partitions=2)
                async with rows.partition(1).producer() as producer:
                    await producer.send(b"row")
                await client.broadcast(
                    ["rows"], b"archived", key="k", barrier=True, properties={"by": "ann"}
                )
                leader = service._member.node.owners["p0"].leader
                fold = leader.sequencer.fold
                await until(lambda: not fold.uncopied and len(fold.archives) == 2)
                end = max(one.slices[-1].end_seq for one in fold.archives.values())
                await until(lambda: leader.earliest >= end)
        async with Standalone(store) as service, service.connect() as client:
            await client.broadcast(["rows"], b"in the log", barrier=True)
            while not await store.environment.catalog.store.list("stream/bdue/"):
                await asyncio.sleep(0.1)
            await repeat_and_forge(client)
            positions = await save_and_trim(store, client)
            await restore_a_copy(store, client, directory / "earlier-backup")
        (directory / "positions.txt").write_text("\n".join(positions))
        # The catalog names the store, and the sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        await backup.back_up(store, directory / "backup", ignore)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "backup", "positions.txt"):
                archive.add(Path(scratch, name), name, filter=anonymous)
