"""Write a place with two backups that share data, and pack it: what later versions must restore.

python tests/compatibility/stores/places/write_place.py NAME     makes tests/compatibility/stores/places/NAME.tar.xz
"""

import asyncio
import sys
import tarfile
import tempfile
from pathlib import Path

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.tools import backup


async def write(directory: Path) -> None:
    async with (
        wp.connect(directory / "store") as store,
        Standalone(store) as service,
        service.connect() as client,
        backup.open_place((directory / "place").as_uri(), creates=True) as place,
    ):
        # The catalog names the store, and the sample should not name a temporary directory.
        store.environment.url = "s3://bucket/wal"
        log, channel = await store.create_log("log"), await client.create_channel("orders")
        await log.objects.put("state", b"state")
        async with await log.open_writer() as writer, channel.producer() as producer:
            for payload in (b"first", b"second"):
                await writer.append(payload)
                await producer.send(payload)
                await backup.back_up_to(store, place, lambda *_: None)


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            archive.add(Path(scratch, "place"), "place", filter=anonymous)
