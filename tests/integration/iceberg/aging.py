"""Measures the commits of a sink to a table that has had many: python -m tests.integration.iceberg.aging [COUNT...]

The earlier commits are simulated, five minutes apart and with one file each. The sink's own rules
decide which of their snapshots and manifests are left, and those are written as real files. A new
process then makes real commits, among them one that merges manifests and one that expires snapshots.
"""

import asyncio
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from pyiceberg import manifest
from tests.integration.iceberg.sink_kit import TABLE, catalog_in
from tests.processes import output_of

import woodpecker as wp
from woodpecker.base.host.machine import peak_rss_mb
from woodpecker.bench import kafka
from woodpecker.bench.processes import HOST, free_port
from woodpecker.tables.iceberg.core import upkeep

COMMIT_MS = 300_000
COMMITS = 4
PARTITIONS = 32
MERGE_AT = 100


class Figures(NamedTuple):
    snapshots: int
    metadata_bytes: int
    median_cpu_s: float
    most_cpu_s: float
    peak_mib: int


def simulate(count):
    """Return the number of snapshots and the files in each manifest, when both are next tidied."""
    snapshots, manifests, at = {}, [], 0
    while at < count or not upkeep.to_merge(manifests, MERGE_AT, 8 << 20):
        at += 1
        if chosen := upkeep.to_merge(manifests, MERGE_AT, 8 << 20):
            merged = sum(manifests[one][0] for one in chosen), 0
            manifests = [merged, *(one for n, one in enumerate(manifests) if n not in chosen)]
        manifests.insert(0, (1, 0))
        snapshots[at] = upkeep.IcebergSnapshot(at - 1, at * COMMIT_MS, is_of_sink=True)
        # The sink expires as soon as one in twenty is due. This only asks less often.
        if len(snapshots) > upkeep.MOST_SNAPSHOTS * 1.06:
            for one in upkeep.expired(snapshots, {"main": upkeep.Ref(at)}, {}, at * COMMIT_MS):
                del snapshots[one]
    return min(at, int(upkeep.MOST_SNAPSHOTS * 1.06)), [files for files, _ in manifests]


def make_old(table, count):
    """Give a table with one commit the history of ``count``. All entries name its one data file."""
    snapshots, sizes = simulate(count)
    directory, current = (
        Path(table.location().removeprefix("file://"), "metadata"),
        table.current_snapshot(),
    )
    [first] = current.manifests(table.io)
    [entry] = first.fetch_manifest_entry(table.io)
    listed, written = [], {}
    for at, files in enumerate(sizes):
        output = table.io.new_output(f"file://{directory}/old-{at}.avro")
        if files not in written:
            arguments = table.spec(), table.schema(), output, current.snapshot_id, "gzip"
            with manifest.write_manifest(2, *arguments) as writer:
                for _ in range(files):
                    writer.existing(entry)
            written[files] = writer.to_manifest_file()
        else:
            shutil.copy(written[files].manifest_path[7:], output.location[7:])
        listed.append(manifest.ManifestFile(*written[files]._data))
        listed[-1][0] = output.location
    output = table.io.new_output(current.manifest_list)
    numbers = current.snapshot_id, None, current.sequence_number
    with manifest.write_manifest_list(2, output, *numbers, "gzip") as writer:
        writer.add_manifests(listed)
    path = Path(table.metadata_location.removeprefix("file://"))
    metadata = json.loads(path.read_text())
    last = metadata["snapshots"][-1]
    old = [
        last | {
            "snapshot-id": at,
            "parent-snapshot-id": at - 1,
            "timestamp-ms": last["timestamp-ms"] - (snapshots - at) * COMMIT_MS,
            "manifest-list": f"file://{shutil.copy(output.location[7:], directory / f'snap-{at}.avro')}",
        }
        for at in range(1, snapshots)
    ]  # fmt: skip
    metadata["snapshots"] = [*old, last | {"parent-snapshot-id": snapshots - 1}]
    names = "snapshot-id", "timestamp-ms"
    metadata["snapshot-log"] = [
        {name: one[name] for name in names} for one in metadata["snapshots"]
    ]
    path.write_text(json.dumps(metadata))


async def send_and_copy(channel, catalog):
    for partition in range(PARTITIONS):
        async with channel.partition(partition).producer() as producer:
            await producer.send(b'{"id": 1}')
    before = time.process_time()
    await channel.to_iceberg(TABLE, catalog=catalog, payload="json", once=True)
    return time.process_time() - before


async def measure(directory, count):
    directory, port = Path(directory, str(count)), free_port()
    directory.mkdir()
    async with (
        kafka.woodpecker_server(directory, native_port=port),
        wp.streaming.connect(f"{HOST}:{port}") as client,
    ):
        with catalog_in(directory) as catalog:
            await send_and_copy(
                await client.create_channel("orders", partitions=PARTITIONS), catalog
            )
            make_old(catalog.load_table(TABLE), count)
            argv = [
                sys.executable,
                "-m",
                "tests.integration.iceberg.aging",
                "commit",
                directory,
                f"{HOST}:{port}",
            ]
            *cpu_s, peak_mib = json.loads(await output_of(argv, env=dict(os.environ)))
            table = catalog.load_table(TABLE)
    current = table.current_snapshot()
    assert len(current.manifests(table.io)) < MERGE_AT + count / upkeep.FULL_MANIFEST_FILES / 2
    paths = table.metadata_location, current.manifest_list
    size_bytes = sum(len(table.io.new_input(path)) for path in paths)
    return Figures(
        len(table.snapshots()), size_bytes, sorted(cpu_s)[COMMITS // 2], max(cpu_s), peak_mib
    )


async def commit(directory, address):
    async with wp.streaming.connect(address) as client:
        channel = await client.open_channel("orders")
        with catalog_in(directory) as catalog:
            cpu_s = [round(await send_and_copy(channel, catalog), 2) for _ in range(COMMITS)]
    print(json.dumps([*cpu_s, round(peak_rss_mb() * 1e6 / 2**20)]))  # noqa: T201  the result


async def main(counts):
    with tempfile.TemporaryDirectory() as directory:
        for count in counts:
            print(count, await measure(directory, count), flush=True)  # noqa: T201  the result


if __name__ == "__main__":
    if sys.argv[1:2] == ["commit"]:
        asyncio.run(commit(*sys.argv[2:]))
    else:
        asyncio.run(main(map(int, sys.argv[1:] or (2_000, 100_000))))
