"""What programs that speak Kafka left behind under earlier versions is there, and goes on."""

import json
import tarfile
from pathlib import Path

import pytest
from tests.compatibility.stores.offsets.contents import contents_of, ports_of, send

from woodpecker.streaming.core.groups.records import Committed

STORES = sorted(Path(__file__).parent.glob("*.tar.xz"))


@pytest.mark.parametrize("path", STORES, ids=lambda path: path.name.removesuffix(".tar.xz"))
async def test_offsets_sessions_and_groups_go_on(path, tmp_path):
    with tarfile.open(path) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    before = json.loads((tmp_path / "contents.json").read_text())
    async with ports_of(f"file://{tmp_path}/store") as ports:
        assert json.loads(json.dumps(await contents_of(ports))) == before
        orders = await ports.partition("orders")
        assert await send(orders, b"9", b"+", sequence=18) == 18, "a repeat"
        assert await send(orders, b"10", sequence=20) == 20
        assert before["older"] == {"settings": {}}
        older = before["older/0"]
        assert older["end"] - older["start"] == 23
        assert await send(await ports.partition("older"), b"23") == older["end"]
        await ports.groups.log_of("left").commit(
            "left", {1: Committed(offset=3, leader_epoch=-1, metadata="")}
        )
