"""What feature level 7 stores is there, and can still be used. An archive is named by its commit."""

import asyncio
import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import send
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming import Standalone


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


async def check(url):
    async with wp.connect(url) as store, Standalone(store) as alone, alone.connect() as client:
        orders = await client.open_channel("orders")
        await send(orders, [8])
        found = [(int(m.payload), m.offset) async for m in orders.consume(end="tail")]
        assert sorted(found) == [(number, number // 2) for number in range(9)]
        assert orders.partition(1).pchannel == "p40000"
        async with orders.partition(0).subscribe("billing") as subscription:
            assert (await anext(aiter(subscription))).payload == b"2"


async def test_the_restored_channel_goes_on(unpacked):
    await check(unpacked / "store")


def test_the_place_keeps_its_verdicts_and_its_incomplete_backup_is_restored(unpacked):
    place, new = (unpacked / "place").as_uri(), Cli(str(unpacked / "new"))
    good, incomplete = Cli(None).json("backups", "list", place)
    assert (good["verdict"], incomplete["verdict"]) == ("good", "incomplete")
    assert "log 'zebra' is missing" in incomplete["lacks"][0]
    assert new("restore", place, "--name", incomplete["name"], "--accept-loss").exit_code == 0
    asyncio.run(check(new.store))
