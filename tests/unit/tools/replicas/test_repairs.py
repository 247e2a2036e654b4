"""Old or lost metadata decides nothing about snapshots, and a repair lists them again [C1202]."""

import asyncio

import pytest
from tests.unit.tools.replicas.kit import State, database, stopped

import woodpecker as wp
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

anywhere = pytest.mark.parametrize("where", ["hidden", "log"])


async def with_old_cursors(db, old):
    """Put back only the cursors, so that no log or stamp shows that the metadata is old."""
    is_cursor = lambda record: record.key.startswith("meta/cursors/")  # noqa: E731
    for record in filter(is_cursor, await db.snapshot()):
        await db.records.remove(record.key, expect=record.version)
    for record in filter(is_cursor, old):
        await db.records.put(record.key, record.value, expect=None)


@pytest.mark.parametrize("age", ["lost", "before the replica", "before two saves"])
@anywhere
@on_virtual_time
async def test_a_repair_finds_the_snapshots_again(where, age):
    async with stopped(where) as db:
        async with db.running():
            await db.send("a")
            old = {"before the replica": await db.snapshot()}
            await db.save("bc")
            old["before two saves"] = await db.snapshot()
            await db.save("de")
            assert not (await db.plan()).changes
        await db.put_back(old.get(age))
        findings = await db.repair()
        assert "replica 'state' of channel 'rows' gets back its snapshots 4, 3" in findings.changes
        async with db.running():
            assert await db.state() == "abcde"
            await db.save("f")
            assert (await db.numbers(), await db.left()) == ([5, 4], "f")
            if db.log:
                with pytest.raises(wp.InvalidRequest, match="snapshots"):
                    await db.client.delete_log("saved")
            await db.native.delete_channel("rows")
        assert await db.stored() == []


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("known", ["", "a", "abc"])
@on_virtual_time
async def test_an_old_record_deletes_and_trims_nothing_before_the_repair(known, restarts):
    async def check():
        for attempt in (db.state, lambda: db.save("x"), db.verify, db.site.back_up):
            with pytest.raises(wp.Corrupt, match="woodpecker repair"):
                await attempt()
        await asyncio.sleep(150)  # longer than any sweep is put off
        assert (await db.stored(), await db.left()) == before
        await db.repair()
        await db.save("f")
        assert (await db.state(), await db.numbers()) == ("abcdef", [6, 5])

    async with stopped() as db:
        async with db.running():
            await db.save(known)
            old = await db.snapshot() if known else []
            await db.save("abcde"[len(known) :])
            before = await db.stored(), await db.left()
            await with_old_cursors(db, old)
            if not restarts:
                await check()
        if restarts:
            async with db.running():
                await check()


@pytest.mark.parametrize("is_recreated", [False, True])
@on_virtual_time
async def test_a_deleted_replica_does_not_return_with_its_old_record(is_recreated):
    async with stopped() as db:
        async with db.running():
            await db.save("abc", trim=False)
            old = await db.snapshot()
            await (await db.native.open_channel("rows")).delete_replica("state", force=True)
            if is_recreated:
                await db.save("de")
        await with_old_cursors(db, old)
        await db.repair()
        async with db.running():
            found = await (await db.native.open_channel("rows")).replicas()
            assert [[x.number for x in one.snapshots] for one in found] == [[2, 1]] * is_recreated
            assert await db.state() == ("abcde" if is_recreated else "abc")


@on_virtual_time
async def test_a_replica_that_only_had_a_hold_can_be_deleted_after_a_repair():
    async with stopped() as db:
        async with db.running():
            await db.send("a")
            async with await db.replica(state := State(), save=state.save):
                pass
        await db.put_back()
        await db.repair()
        async with db.running():
            rows = await db.native.open_channel("rows")
            await rows.delete_replica("state", force=True)
            await rows.trim("latest")
            assert await db.left() == ""


@on_virtual_time
async def test_a_repair_keeps_damaged_snapshots_and_says_that_the_state_is_lost():
    async with database() as db:
        await db.save("abc")
        for number in (2, 3):
            await db.flip(await db.key_of(number))
        findings = await db.try_repair()
        assert not findings.changes and "which has no usable snapshot" in findings.unknown[-1]
        assert await db.numbers() == [3, 2]
