"""What feature level 10 stores is there, and can still be used. An archive is named by its commit."""

import json
import subprocess
from pathlib import Path

import pytest
from tests.compatibility.stores.level7.write_store import ignore

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.streaming.codec.records import BROADCAST_EXPIRIES, BROADCAST_KEYS, broadcast
from woodpecker.streaming.core.records import BroadcastKey
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools import backup
from woodpecker.tools.backup.parts import Parts, restore_parts
from woodpecker.tools.backup.sources import DirectorySource

SAMPLES = sorted(Path(__file__).parent.glob("*.tar.xz"))
# The first sample was written before replicas, repeats of broadcasts and their stored terms.
COMPLETE = [path for path in SAMPLES if path.name != "ef29041b.tar.xz"]
with_complete_samples = pytest.mark.parametrize(
    "unpacked", COMPLETE, indirect=True, ids=lambda path: path.name
)


@pytest.fixture(params=SAMPLES, ids=lambda path: path.name)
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


@with_complete_samples
async def test_the_records_of_its_broadcasts_mean_what_they_meant(unpacked):
    async with wp.connect(unpacked / "store") as store:
        records = StreamRecords(store.environment.catalog.store, store.environment.runtime)
        expiries = (await records.all(BROADCAST_EXPIRIES)).values()
        assert [one.record.ids for one in expiries] == [(2,), (3,)]
        key = (await records.load(BROADCAST_KEYS.key("again"))).record
        assert key == BroadcastKey(id=4, before=3)
        results = (await records.load(broadcast(1))).record.results
        assert sorted((one.partition, one.term) for one in results) == [(0, 1), (1, 1)]


async def check_the_repeat(client):
    await client.broadcast(["schemas"], b"a repeat", key="again")
    schema, forged = [
        one async for one in (await client.open_channel("schemas")).consume(end="tail")
    ]
    assert (schema.payload, schema.broadcast.id, schema.broadcast.key) == (b"schema", 4, "again")
    assert (forged.payload, forged.broadcast) == (b"forged", None)


async def state_of(channel, snapshots):
    state = []
    async with channel.replica(
        lambda messages: state.extend(one.payload for one in messages),
        name="state",
        load=lambda file: state.extend(file.read().split()),
        snapshots=snapshots,
    ):
        return state


@with_complete_samples
@pytest.mark.parametrize("place", ["store", "restored"])
async def test_its_key_snapshot_and_positions_are_still_valid(unpacked, place):
    positions = list(map(wp.Position.from_string, (unpacked / "positions.txt").read_text().split()))
    async with wp.connect(unpacked / place) as store:
        if place == "restored":
            await backup.restore(store, unpacked / "backup", ignore)
        async with Standalone(store) as alone, alone.connect() as client:
            await check_the_repeat(client)
            snapshots = await store.open_log("accounts-state")
            for name in ("accounts", "restored"):
                channel = await client.open_channel(name)
                for start in ("earliest", positions):
                    found = [one.payload async for one in channel.consume(start, end="tail")]
                    assert found == [b"later"] * 2
                assert await state_of(channel, snapshots) == [b"saved"] * 2 + [b"later"] * 2
                # The service has adopted the snapshot, and needs no subscription for it.
                assert await state_of(channel, None) == [b"saved"] * 2 + [b"later"] * 2
                assert await channel.subscriptions() == []
            with pytest.raises(wp.InvalidRequest, match="another channel"):
                await anext((await client.open_channel("rows")).consume(positions, end="tail"))


@with_complete_samples
@pytest.mark.parametrize("backed_up", ["then", "now"])
async def test_a_channel_of_its_backup_comes_with_its_snapshot(unpacked, backed_up):
    directory = unpacked / "backup"
    if backed_up == "now":
        async with wp.connect(unpacked / "store") as store:
            await backup.back_up(store, directory := unpacked / "later", ignore)
    # The second one has no snapshot of its own, and depends on the first one's.
    parts = Parts(channels={"first": "accounts", "second": "restored"})
    async with (
        wp.connect(unpacked / "other") as store,
        Standalone(store) as alone,
        alone.connect() as client,
    ):
        await restore_parts(store, client.environment, DirectorySource(directory), parts, ignore)
        for name in parts.channels:
            channel = await client.open_channel(name)
            assert await state_of(channel, None) == [b"saved"] * 2 + [b"later"] * 2
            assert await channel.subscriptions() == []
