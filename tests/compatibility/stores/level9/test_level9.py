"""What feature level 9 stores is there, and can still be used. An archive is named by its commit."""

import json
import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore
from tests.compatibility.stores.level9.write_store import COUNT, TRIMMED, is_joined, payload_of
from tests.kit.faults.archive_kills import fold_of

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.tools import backup


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


async def check(store):
    fold = await fold_of(store, await store.open_log("stream.p0"))
    assert fold.features == 9
    async with Standalone(store) as alone, alone.connect() as client:
        orders = await client.open_channel("orders")
        for number, start in enumerate((TRIMMED, 0)):
            partition = orders.partition(number)
            archive = fold.archives[partition.vcid]
            assert is_joined(archive)
            assert archive.slices[0].first_offset == start
            async with partition.producer() as producer:
                await producer.send(payload_of(number, COUNT))
            found = [(one.offset, one.payload) async for one in partition.consume(end="tail")]
            assert found == [(at, payload_of(number, at)) for at in range(start, COUNT + 1)]


async def test_the_store_with_joined_and_trimmed_slices_is_read_and_written(unpacked):
    async with wp.connect(unpacked / "store") as store:
        await check(store)


async def test_its_backup_in_a_directory_is_restored(unpacked):
    assert json.loads((unpacked / "backup" / "backup.json").read_text())["format"] == 6
    async with wp.connect(unpacked / "restored") as store:
        await backup.restore(store, unpacked / "backup", ignore)
        await check(store)


async def test_its_backup_in_a_place_is_restored(unpacked):
    async with (
        backup.open_place((unpacked / "place").as_uri()) as place,
        wp.connect(unpacked / "restored") as store,
    ):
        await backup.restore_from(store, place, await place.find(None), ignore)
        await check(store)
