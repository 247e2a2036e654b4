"""What feature level 8 stores is there, and can still be used. An archive is named by its commit."""

import json
import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore, send
from tests.compatibility.stores.level8.write_store import CHOSEN, records_of

import woodpecker as wp
from woodpecker.log.cursor import cursors_of
from woodpecker.log.upkeep.held_deletions import seeing_deleted
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import COUNTERS, KAFKA_BROKERS, NODES
from woodpecker.streaming.core.features import OLDEST_SERVED
from woodpecker.streaming.metadata.features import find_level
from woodpecker.tools import backup


@pytest.fixture(params=sorted(Path(__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
def unpacked(request, tmp_path):
    subprocess.run(["tar", "-C", tmp_path, "-xf", request.param], check=True)
    return tmp_path


async def check(store):
    async with Standalone(store) as alone, alone.connect() as client:
        orders = await client.open_channel("orders")
        await send(orders, [6])
        found = [(int(m.payload), m.offset) async for m in orders.consume(end="tail")]
        assert sorted(found) == [(number, number // 2) for number in range(7)]
    records = records_of(store)
    assert await find_level(records) == OLDEST_SERVED
    assert (await records.load(COUNTERS)).record.chosen == CHOSEN
    _, departed = (await records.load(KAFKA_BROKERS)).record.brokers
    assert (departed.node, departed.number, departed.addresses) == ("leaves", 2, ())


async def test_the_store_with_a_forgotten_member_goes_on(unpacked):
    async with wp.connect(unpacked / "first") as store:
        assert (await records_of(store).load(NODES.key("leaves"))).record.is_forgotten
        await check(store)


async def test_the_restored_store_keeps_a_deleted_log_until_its_hold_is_gone(unpacked):
    (manifest,) = unpacked.glob("store/objects/*/deleted")
    log_id = manifest.parent.name
    async with wp.connect(unpacked / "store", background=False) as store:
        log = wp.Log(seeing_deleted(store.environment), "job", log_id)
        assert [entry.payload async for entry in log.read()] == [b"result"]
        await cursors_of(store.environment).purge(log_id)
        await store.run_background()
        assert not manifest.exists()
        await check(store)


async def test_both_backups_are_restored(unpacked):
    async with backup.open_place((unpacked / "place").as_uri()) as place:
        first, second = (await place.newest()).catalog.finished
        for saved in (first, second):
            assert json.loads(bytes(await place.read(saved.index)))["format"] == 5
            async with wp.connect(unpacked / saved.name) as store:
                await backup.restore_from(store, place, saved, ignore)
                await check(store)
