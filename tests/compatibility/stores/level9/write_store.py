"""Write a store of feature level 9 and its backups: what later versions must open.

Both partitions have joined slices, and the first slice of partition 0 has lost its trimmed head.

python -m tests.compatibility.stores.level9.write_store NAME     makes tests/compatibility/stores/level9/NAME.tar.xz
"""

import asyncio
import sys
import tarfile
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.stores.level7.write_store import anonymous, ignore

import woodpecker as wp
from woodpecker.streaming import Standalone, standalone
from woodpecker.tools import backup

COUNT, TRIMMED, BUILT_BYTES = 100, 7, 1_000
SETTINGS = replace(
    standalone.SETTINGS,
    archive_interval_ms=100,
    archive_min_age_ms=0,
    archive_dead_age_ms=100,
    archive_block_bytes=400,
    archive_built_bytes=BUILT_BYTES,
    archive_object_bytes=4_000,
    archive_slice_bytes=12_000,
    checkpoint_age_ms=100,
    free_interval_ms=100,
    free_patience_ms=0,
)


def payload_of(partition, offset):
    return (b"%d-%d" % (partition, offset)).ljust(200, b".")


async def fill(service, client):
    orders = await client.create_channel("orders", partitions=2)
    for number in range(2):
        async with orders.partition(number).producer() as producer:
            for offset in range(COUNT):
                await producer.send(payload_of(number, offset))
    leader = service._member.node.owners["p0"].leader
    fold, first = leader.sequencer.fold, orders.partition(0)
    await until(lambda: not fold.uncopied and all(map(is_joined, fold.archives.values())))
    await first.trim([one async for one in first.consume(end="tail")][TRIMMED].position)
    await until(lambda: fold.archives[first.vcid].slices[0].first_offset == TRIMMED)
    await until(
        lambda: leader.earliest >= max(one.slices[-1].end_seq for one in fold.archives.values())
    )


def is_joined(archive):
    return archive.slices[0].size_bytes > 4 * BUILT_BYTES


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.1)


async def write(directory: Path) -> None:
    async with (
        wp.connect(directory / "store") as store,
        backup.open_place((directory / "place").as_uri(), creates=True) as place,
    ):
        with patch.object(standalone, "SETTINGS", SETTINGS):
            async with Standalone(store) as service, service.connect() as client:
                await fill(service, client)
        # The catalog names the store, and the sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        # The joined objects are backed up as those of a gigabyte would be.
        with patch("woodpecker.log.integrity.large_objects.LARGE_BYTES", 4 * BUILT_BYTES):
            await backup.back_up_to(store, place, ignore)
            await backup.back_up(store, directory / "backup", ignore)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "place", "backup"):
                archive.add(Path(scratch, name), name, filter=anonymous)
