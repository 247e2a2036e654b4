"""Write a store of feature level 10 and its backup: what later versions must open.

Each partition has one barrier in its archive and one in its log. The records of the second expire.

python -m tests.compatibility.stores.level10.write_store NAME     makes tests/compatibility/stores/level10/NAME.tar.xz
"""

from __future__ import annotations

import asyncio
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.stores.level7.write_store import anonymous, ignore
from tests.compatibility.stores.level9.write_store import SETTINGS, until

import woodpecker as wp
from woodpecker.app import backup
from woodpecker.streaming import Standalone, standalone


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
        # The catalog names the store, and the sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        await backup.back_up(store, directory / "backup", ignore)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "backup"):
                archive.add(Path(scratch, name), name, filter=anonymous)
