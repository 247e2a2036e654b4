"""Write two stores of feature level 8 and their backups: what later versions must open.

``first`` has its metadata in objects, where a forgotten member leaves a record. ``store`` is
restored from it, and has a log that was deleted under a hold. ``place`` has a backup of each.

python -m tests.compatibility.stores.level8.write_store NAME     makes tests/compatibility/stores/level8/NAME.tar.xz
"""

import asyncio
import sys
import tarfile
import tempfile
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from tests.compatibility.stores.level7.write_store import anonymous, ignore, send

import woodpecker as wp
from woodpecker.kafka.backend.brokers import BrokerList
from woodpecker.log.formats.holds import encode_holders
from woodpecker.log.rules.holds import CURSOR, LASTS_MS
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.codec.records import KAFKA_BROKERS
from woodpecker.streaming.member import Member, Roles
from woodpecker.streaming.metadata.features import record_chosen
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.transport.memory import MemoryNetwork
from woodpecker.tools import backup

CHOSEN = 3


def records_of(store):
    return StreamRecords(store.environment.catalog.store, store.environment.runtime)


@asynccontextmanager
async def member(store, network, name):
    roles = Roles(coordinator=name == "stays", node=name)
    settings = replace(DEFAULTS, pchannels=CHOSEN)
    running = Member(store, network.dialer(name), roles, address=name, settings=settings)
    server = network.serve(name, running.services)
    await running.start()
    async with StreamingClient(network.dialer(), ["stays"], runtime=network.runtime) as client:
        brokers = BrokerList(records_of(store), client.environment, name, None)
        await brokers.register([("", "127.0.0.1", 9092)])
        yield client
    await running.stop()
    await server.close()


async def grow_and_shrink(store):
    network, records = MemoryNetwork(store.environment.runtime), records_of(store)
    async with asyncio.timeout(60), member(store, network, "stays") as client:
        async with member(store, network, "leaves"):
            await send(await client.create_channel("orders", partitions=2), range(6))
        await record_chosen(records, CHOSEN)
        while True:
            if not (await records.load(KAFKA_BROKERS)).record.brokers[-1].addresses:
                return
            await asyncio.sleep(0.5)


async def delete_under_a_hold(store):
    log = await store.create_log("job", mode="object")
    writer = await log.open_writer()
    await writer.append(b"result")
    await writer.close()
    # A backup that is killed leaves such a hold behind.
    holders = {"killed": store.environment.runtime.now_us() // 1000 + LASTS_MS}
    await (await log.cursor(CURSOR)).commit(0, data=encode_holders(holders))
    await store.delete_log("job")


async def write(directory: Path) -> None:
    # A store that is created on a network file system keeps its metadata in objects.
    with patch("woodpecker.app.client.is_local", return_value=False):
        async with wp.connect(directory / "first"):
            pass
    async with (
        wp.connect(directory / "first") as first,
        wp.connect(directory / "store") as store,
        backup.open_place((directory / "place").as_uri(), creates=True) as place,
    ):
        await grow_and_shrink(first)
        # The catalog names the stores, and the sample should not name a temporary directory.
        first.environment.url = store.environment.url = "s3://bucket/wal"
        saved = await backup.back_up_to(first, place, ignore)
        await backup.restore_from(store, place, saved, ignore)
        await backup.back_up_to(store, place, ignore)
        await delete_under_a_hold(store)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(write(Path(scratch)))
        with tarfile.open(Path(__file__).with_name(f"{sys.argv[1]}.tar.xz"), "w:xz") as archive:
            for name in ("first", "store", "place"):
                archive.add(Path(scratch, name), name, filter=anonymous)
