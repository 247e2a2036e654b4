"""Snapshots in the form of 0.6.0 are backed up, restored and repaired before they are adopted."""

import json
from contextlib import asynccontextmanager

import pytest
from tests.unit.streaming.replicas.old_kit import OldSaver
from tests.unit.tools.replicas.kit import stopped
from tests.unit.tools.replicas.test_repairs import with_old_cursors

import woodpecker as wp
from woodpecker.app.unadopted_replicas import verify_listings
from woodpecker.streaming.coordinator.replicas.adopting import Adopting
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

ALL = ["a0", "a1", "b0", "b1", "c0", "c1"]


@pytest.fixture(autouse=True)
def _no_adoption_in_the_background(monkeypatch):
    async def look(*_):
        pass

    monkeypatch.setattr(Adopting, "_look_at", look)


@asynccontextmanager
async def with_old_snapshots():
    async with stopped("log") as db, db.running():
        rows = await db.native.create_channel("rows", partitions=2)
        yield db, await (await OldSaver(rows, db.log).open()).save("abc")


async def state_of(channel):
    seen = []

    def apply(messages):
        seen.extend(one.payload.decode() for one in messages)

    async with channel.replica(apply, name="state", load=lambda file: seen.extend(json.load(file))):
        return sorted(seen)


@pytest.mark.parametrize("name", ["rows", "copy"])
@on_virtual_time
async def test_a_restored_channel_gets_them_from_the_backup_with_a_hold(name):
    async with with_old_snapshots() as (db, saver):
        await db.site.back_up()
        await saver.save("xyz")
        await db.native.delete_channel("rows")
        await db.client.delete_log("saved", force=True)
        await db.bring_back(name)
        channel = await db.native.open_channel(name)
        await channel.trim("latest")
        assert saver.subscription not in {one.name for one in await channel.subscriptions()}
        assert (await state_of(channel), await db.verify(name)) == (ALL, [[3, 2], []])
        await db.site.back_up()


@on_virtual_time
async def test_a_backup_is_incomplete_without_them():
    async with with_old_snapshots() as (db, saver):
        await verify_listings(db.log)
        for head in saver.heads:
            await db.site.back_up()
            await db.flip(saver.objects_of(head)[0])
        for check in (db.site.back_up, lambda: verify_listings(db.log)):
            with pytest.raises(wp.Corrupt, match="cannot start"):
                await check()
        with pytest.raises(wp.Corrupt, match=r"fail their checksum.*--accept-loss"):
            await db.bring_back("copy")
        with pytest.raises(wp.InvalidRequest, match="snapshots of replica 'state'"):
            await db.client.delete_log("saved")
        await db.client.delete_log("saved", force=True)
        with pytest.raises(wp.NotFound, match="log 'saved' was deleted"):
            await db.site.back_up()


@on_virtual_time
async def test_a_log_describes_them():
    async with with_old_snapshots() as (db, _):
        found = (await db.log.describe()).snapshots
        assert [(x.channel, x.seq, x.state) for x in found] == [
            ("rows", n, "stored") for n in (3, 2)
        ]
        assert all(x.bytes and x.stored_at_ms for x in found)


@pytest.mark.parametrize("is_adopted", [False, True])
@on_virtual_time
async def test_a_repair_lists_them_again(is_adopted):
    async with stopped("log") as db:
        async with db.running():
            rows = await db.native.create_channel("rows", partitions=2)
            await (await OldSaver(rows, db.log).open()).save("abc")
            if is_adopted:
                await state_of(rows)
        await with_old_cursors(db, [])
        assert any("gets back its snapshot" in one for one in (await db.repair()).changes)
        async with db.running():
            assert await state_of(await db.native.open_channel("rows")) == ALL
            await db.site.back_up()
            with pytest.raises(wp.InvalidRequest, match="snapshots of replica 'state'"):
                await db.client.delete_log("saved")
