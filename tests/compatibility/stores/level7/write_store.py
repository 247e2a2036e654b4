"""Write a store with a restored channel and a place with verdicts: what later versions must open.

python tests/compatibility/stores/level7/write_store.py NAME     makes tests/compatibility/stores/level7/NAME.tar.xz
"""

import asyncio
import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.sources import open_backup


def ignore(*_):
    pass


async def send(channel, numbers):
    for number in numbers:
        async with channel.partition(number % 2).producer() as producer:
            await producer.send(b"%d" % number)


async def write(directory: Path) -> None:
    async with (
        wp.connect(directory / "store") as store,
        Standalone(store) as service,
        service.connect() as client,
        backup.open_place((directory / "place").as_uri(), creates=True) as place,
    ):
        # The catalog names the store, and the sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        orders = await client.create_channel("orders", partitions=2)
        await send(orders, range(6))
        async with orders.partition(0).subscribe("billing") as subscription:
            await subscription.ack(await anext(aiter(subscription)))
        source = await open_backup(place, await backup.back_up_to(store, place, ignore))
        await client.delete_channel("orders")
        parts = Parts(channels={"orders": "orders"})
        await restore_parts(store, client.environment, source, parts, ignore)
        await send(await client.open_channel("orders"), range(6, 8))

        # A log that is deleted before its turn makes the second backup incomplete.
        await store.create_log("zebra")
        deleting = []

        def delete(*_):
            deleting[:] = deleting or [asyncio.ensure_future(store.delete_log("zebra", force=True))]

        with suppress(wp.NotFound):
            await backup.back_up_to(store, place, delete)
        await deleting[0]


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("store", "place"):
                archive.add(Path(scratch, name), name, filter=anonymous)
