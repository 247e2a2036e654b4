"""A replica whose upload is slow can be overtaken by the snapshots and trims of another."""

from __future__ import annotations

import asyncio

import pytest
from tests.unit.streaming.replicas.kit import Rows, database, recovered, with_snapshots, write_round

from woodpecker.log.replicas.channel_snapshots import SnapshotLog
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


@on_virtual_time
async def test_a_snapshot_that_is_replaced_and_trimmed_during_its_upload_is_no_error(monkeypatch):
    upload = SnapshotLog.upload

    async def slowly(*args):
        monkeypatch.setattr(SnapshotLog, "upload", upload)
        await with_snapshots(db, "bcd")
        return await upload(*args)

    async with database() as db, Rows().of(db.rows, db.saved) as replica:
        await write_round(db, "a", replica)
        monkeypatch.setattr(SnapshotLog, "upload", slowly)
        await replica.snapshot()
        assert await recovered(db) == "a0 a1 b0 b1 c0 c1 d0 d1"


@on_virtual_time
async def test_two_savers_never_list_the_same_number(monkeypatch):
    upload = SnapshotLog.upload

    async def slowly(*args):
        monkeypatch.setattr(SnapshotLog, "upload", upload)
        await behind.snapshot()
        return await upload(*args)

    async with database() as db, Rows().of(db.rows, db.saved) as ahead:
        await with_snapshots(db, "a")
        async with Rows().of(db.rows, db.saved) as behind:
            await write_round(db, "b", ahead, behind)
            await asyncio.sleep(2)
            monkeypatch.setattr(SnapshotLog, "upload", slowly)
            await ahead.snapshot()
        assert [one.seq for one in (await db.saved.verify()).snapshots] == [2, 1]
