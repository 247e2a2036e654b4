"""Write a store with a partial archive and its backup: what later versions must open.

python -m tests.compatibility.stores.partial.write_store COMMIT     makes COMMIT.tar.xz in this folder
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

TRIMMED, ARCHIVED, COUNT = 2, 5, 10


async def fill(service, client):
    orders = await client.create_channel("orders")
    leader = service._member.node.owners["p0"].leader
    async with orders.producer() as producer:
        await producer.send_many([b"%d" % at for at in range(ARCHIVED)])
        leader.writer.roll()
        await asyncio.sleep(0.5)
        await producer.send_many([b"%d" % at for at in range(ARCHIVED, COUNT)])
    positions = [one.position async for one in orders.consume(end="tail")]
    await orders.trim(positions[TRIMMED])
    await until(lambda: leader.earliest > positions[ARCHIVED - 1].seq)


async def write(directory: Path) -> None:
    async with wp.connect(directory / "store") as store:
        with patch.object(standalone, "SETTINGS", SETTINGS):
            async with Standalone(store) as service, service.connect() as client:
                await fill(service, client)
        # The sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        await backup.back_up(store, directory / "backup", ignore)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "backup"):
                archive.add(Path(scratch, name), name, filter=anonymous)
