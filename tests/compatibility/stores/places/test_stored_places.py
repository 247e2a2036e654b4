"""A place that an earlier version wrote is verified, restored, added to and pruned."""

import asyncio
import tarfile
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming import Standalone


async def contents(url):
    async with wp.connect(url) as store, Standalone(store) as alone, alone.connect() as client:
        log, channel = await store.open_log("log"), await client.open_channel("orders")
        assert await log.objects.get("state") == b"state"
        entries = [entry.payload async for entry in log.read()]
        assert [message.payload async for message in channel.consume(end="tail")] == entries
        return entries


@pytest.mark.parametrize(
    "packed", sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda p: p.name
)
def test_every_backup_is_restored(packed, tmp_path):
    with tarfile.open(packed) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    place, anybody = (tmp_path / "place").as_uri(), Cli(None)
    names = anybody.json("backups", "verify", place)["backups"]
    for name, entries in zip(names, ([b"first"], [b"first", b"second"]), strict=True):
        new = Cli(str(tmp_path / name))
        assert new("restore", place, "--name", name).exit_code == 0
        assert asyncio.run(contents(new.store)) == entries
    new.ok("backup", place)
    pruned = anybody.json("backups", "prune", place, "--keep", "1", "--all-stores", "--yes")
    assert pruned["removed"] == names[:1]
    assert len(anybody.json("backups", "verify", place)["backups"]) == 2
