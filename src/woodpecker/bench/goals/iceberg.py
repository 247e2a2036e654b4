"""The Iceberg sink's rate beside that of ``to_arrow`` on the same messages, and its peak memory.

Each turn runs in a new process and reads the whole topic. The sink has its default settings, and
its time includes creating a table in a SQLite catalog, the Parquet files and every commit.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
from functools import partial
from importlib import import_module
from pathlib import Path

from woodpecker.app import streaming
from woodpecker.base.host.machine import now, peak_rss_mb
from woodpecker.bench import kafka
from woodpecker.bench.append import Say
from woodpecker.bench.figures import Slice, pair_ratio, total
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan, in_turn
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.processes import HOST, free_port, running
from woodpecker.errors import Unavailable
from woodpecker.kafka.admin.client import KafkaClient
from woodpecker.streaming.codec.kafka_records import pack

RATE = Goal("The Iceberg sink, JSON from Kafka batches", 0.7)
MEMORY_MIB = 512
MEGABYTES_PER_SECOND = 200
PARTITIONS = 4


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Fill a topic, and then read it with ``to_arrow`` and with the sink in turn."""
    client_library("pyiceberg", "'woodpecker-wal[iceberg]'")
    from woodpecker.bench.tables import TOPIC  # noqa: PLC0415  it imports pyarrow

    megabytes = plan.megabytes or plan.seconds * MEGABYTES_PER_SECOND
    directory, port = Path(base, "iceberg"), free_port()
    await asyncio.to_thread(directory.mkdir, parents=True)
    peaks: dict[str, list[float]] = {"to_arrow": [], "sink": []}

    async def turn(way: str, _seconds: float) -> Slice:
        lake = directory / "lake"
        lake.mkdir()
        argv = [sys.executable, "-m", __name__, way, f"{HOST}:{port}", TOPIC, str(lake)]
        async with running(argv) as process:
            printed, _ = await process.communicate()
        shutil.rmtree(lake)
        rows, seconds, peak_mb = map(float, printed.split() or (0, 0, 0))
        if process.returncode or rows != count:
            raise Unavailable(f"{way} has read {rows:,.0f} of {count:,} messages")
        peaks[way].append(peak_mb * 1e6 / (1 << 20))
        return Slice(entries=count, bytes=count, seconds=seconds)

    try:
        async with kafka.woodpecker_server(directory, native_port=port) as (address, _):
            say(f"writing {megabytes:,.0f} MB of JSON")
            async with streaming.connect(f"{HOST}:{port}") as service:
                await service.create_channel(TOPIC, partitions=PARTITIONS)
            count = await _fill(address, int(megabytes * 1e6))
            turns = {way: partial(turn, way) for way in peaks}
            found = await in_turn(turns, plan, warm_up=(), warm_up_s=0)
    finally:
        shutil.rmtree(directory)
    ratio = pair_ratio(*([one.mb_s for one in found[way]] for way in ("sink", "to_arrow")))
    rates = {way: f"{count * plan.pairs / total(found[way]).seconds:,.0f} rows/s" for way in found}
    memory = Goal(f"The Iceberg sink, memory for {megabytes:,.0f} MB", MEMORY_MIB, " MiB")
    return [
        Found(goal=RATE, value=ratio, ours=rates["sink"], limit=f"to_arrow: {rates['to_arrow']}"),
        Found(
            goal=memory,
            value=max(peaks["sink"]),
            limit=f"to_arrow: {max(peaks['to_arrow']):.0f} MiB",
        ),
    ]


async def _fill(address: str, volume_bytes: int) -> int:
    """Send orders that all differ, so that Parquet cannot store them as repeats. Count them."""
    from woodpecker.bench import tables  # noqa: PLC0415  it imports pyarrow

    count = sent_bytes = 0
    async with KafkaClient(HOST, int(address.rpartition(":")[2])) as client:
        while sent_bytes < volume_bytes:
            data = pack(tables.order_records(count), base_offset=0)
            await tables.send_batch(client, data, count // tables.RECORDS_PER_BATCH % PARTITIONS)
            count, sent_bytes = count + tables.RECORDS_PER_BATCH, sent_bytes + len(data)
    return count


async def _read(way: str, address: str, topic: str, lake: str) -> None:
    # The time of the imports is left out on both sides, but their memory counts.
    import_module(
        "woodpecker.tables.iceberg.run" if way == "sink" else "woodpecker.tables.arrow.stream"
    )
    catalogs = import_module("pyiceberg.catalog.sql") if way == "sink" else None
    async with streaming.connect(address) as service:
        channel = await service.open_channel(topic)
        begin = now()
        if catalogs is None:
            rows = sum([len(batch) async for batch in channel.to_arrow(payload="json")])
        else:
            catalog = catalogs.SqlCatalog(
                "lake", uri=f"sqlite:///{lake}/catalog.db", warehouse=f"file://{lake}"
            )
            added = await channel.to_iceberg(
                "shop.orders", catalog=catalog, payload="json", once=True
            )
            rows = added.rows
        print(rows, now() - begin, peak_rss_mb())


if __name__ == "__main__":
    asyncio.run(_read(*sys.argv[1:]))
