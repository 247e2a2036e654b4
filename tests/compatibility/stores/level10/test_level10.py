"""What feature level 10 stores is there, and can still be used. An archive is named by its commit."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore

import woodpecker as wp
from woodpecker.app import backup
from woodpecker.app.backup.parts import Parts, restore_parts
from woodpecker.app.backup.sources import DirectorySource
from woodpecker.streaming import Standalone


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


async def check_barriers(client, name):
    rows = await client.open_channel(name)
    for number in range(2):
        found = [one async for one in rows.partition(number).consume(end="tail")][number:]
        assert [(one.payload, one.properties) for one in found] == [
            (b"archived", {b"by": b"ann"}),
            (b"in the log", {}),
        ]
        told = [(one.broadcast.id, one.broadcast.key, one.broadcast.partitions) for one in found]
        assert told == [(1, "k", (0, 1)), (2, None, (0, 1))]


async def check(store):
    async with Standalone(store) as alone, alone.connect() as client:
        await client.broadcast(["rows"], b"a repeat", key="k", barrier=True)
        await check_barriers(client, "rows")
        assert sorted(await client.broadcast(["rows"], b"new", barrier=True)) == ["rows", "rows:1"]


async def test_the_store_with_barriers_is_read_and_written(unpacked):
    async with wp.connect(unpacked / "store") as store:
        await check(store)


async def test_its_backup_is_restored(unpacked):
    assert json.loads((unpacked / "backup" / "backup.json").read_text())["format"] == 7
    async with wp.connect(unpacked / "restored") as store:
        await backup.restore(store, unpacked / "backup", ignore)
        await check(store)


async def test_its_channel_is_restored_under_another_name(unpacked):
    source, parts = DirectorySource(unpacked / "backup"), Parts(channels={"copy": "rows"})
    async with (
        wp.connect(unpacked / "other") as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        await restore_parts(store, client.environment, source, parts, ignore)
        await check_barriers(client, "copy")
