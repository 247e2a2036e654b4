"""The key and the positions of a broadcast, when its channels are replaced or restored [C890]."""

import asyncio

import pytest
from tests.unit.streaming.replicas.kit import database, send, served
from tests.unit.tools.backup.kit import back_up, restored
from tests.unit.tools.backup.test_parts import bring_back, serving

import woodpecker as wp
from woodpecker.streaming.coordinator.broadcasting import BroadcastManager
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node import unary_requests
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


async def copies(client, name):
    """Return the number of messages in each partition."""
    channel = await client.open_channel(name)
    parts = map(channel.partition, range(channel.partitions))
    return [len([one async for one in part.consume(end="tail")]) for part in parts]


async def recreate(client, name, partitions=1):
    await client.delete_channel(name)
    return await client.create_channel(name, partitions=partitions)


@pytest.mark.parametrize("barrier", [False, True])
@pytest.mark.parametrize("partitions", [1, 3])
@on_virtual_time
async def test_a_channel_that_was_created_again_gets_it_once_and_no_other_does(barrier, partitions):
    async with database() as db:
        client = db.client
        await client.create_channel("other")

        def repeat():
            return client.broadcast(["rows", "other"], b"schema", key="k", barrier=barrier)

        first = await repeat()
        rows = await recreate(client, "rows", partitions)
        second, *others = await asyncio.gather(repeat(), repeat(), repeat())
        assert others == [second, second] and len(second) == partitions + 1
        assert second["other"] == first["other"]
        applied = []
        async with await rows.replica(applied.extend) as replica:
            for name in second.keys() - {"other"}:
                await replica.wait_for(second[name])
        assert [one.broadcast.key for one in applied] == ["k"] * (1 if barrier else partitions)
        await recreate(client, "other")
        assert await repeat() == await repeat()
        assert await copies(client, "rows") == [1] * partitions
        assert await copies(client, "other") == [1]


@on_virtual_time
async def test_a_target_that_stays_deleted_does_not_keep_it_from_a_new_one():
    async with database() as db:
        await db.client.create_channel("other")
        first = await db.client.broadcast(["rows", "other"], b"x", key="k")
        await db.client.delete_channel("other")
        assert await db.client.broadcast(["rows", "other"], b"x", key="k") == first
        await recreate(db.client, "rows", 2)
        await db.client.broadcast(["rows", "other"], b"x", key="k")
        assert await copies(db.client, "rows") == [1, 1]


@on_virtual_time
async def test_a_repeat_that_dies_after_taking_the_key_does_not_free_it(monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store) as db:
            await db.client.create_channel("other")
            await db.client.broadcast(["rows", "other"], b"x", key="k")
            await recreate(db.client, "rows", 2)
            monkeypatch.setattr(BroadcastManager, "_write_first", hang)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(db.client.broadcast(["rows", "other"], b"x", key="k"), 5)
        monkeypatch.undo()
        async with served(store) as db:
            await db.client.broadcast(["rows", "other"], b"x", key="k")
            assert await copies(db.client, "rows") == [1, 1]
            assert await copies(db.client, "other") == [1]


async def back_up_amid(here, rows, late, *broadcasts):
    """Back up while the partitions ``late`` refuse these broadcasts, and then finish them."""
    real, vcids = unary_requests._append_broadcasts, {rows.partition(one).vcid for one in late}

    async def append(leader, request):
        if request.vcid in vcids:
            raise Refused(Refusal(kind=ErrorCode.LATER, message="not now"))
        return await real(leader, request)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(unary_requests, "_append_broadcasts", append)
        sending = []
        for one in broadcasts:
            sending.append(asyncio.ensure_future(one))
            await asyncio.sleep(1)
        await here.back_up()
    await asyncio.gather(*sending)


@pytest.mark.parametrize("barrier", [False, True])
@pytest.mark.parametrize("late", [(0,), (1, 2), (0, 1, 2)])
@on_virtual_time
async def test_a_restored_channel_has_a_broadcast_in_all_partitions_or_in_none(barrier, late):
    def broadcast(key):
        options = {"key": key, "type": "t", "properties": {"p": b"q"}, "barrier": barrier}
        return client.broadcast(["rows"], key.encode(), **options)

    async with serving() as (here, service):
        client = service.native
        rows = await client.create_channel("rows", partitions=3)
        await broadcast("a")
        await back_up_amid(here, rows, late, broadcast("b"), broadcast("c"))
        await client.delete_channel("rows")
        restored_count = 1 if len(late) == 3 else 3
        assert (await bring_back(here, service, "rows"))["rows"].messages == 3 * restored_count
        assert await copies(client, "rows") == [restored_count] * 3
        assert await bring_back(here, service, "rows") == {"rows": None}
        for key in "abcd":
            await broadcast(key)
        rows, applied = await client.open_channel("rows"), []
        for number in range(3):
            found = [one async for one in rows.partition(number).consume(end="tail")]
            assert [(one.offset, one.payload, one.broadcast.key) for one in found] == [
                (offset, key.encode(), key) for offset, key in enumerate("abcd")
            ]
            assert {(one.type, one.properties["p"]) for one in found} == {("t", b"q")}
            assert [one.tick for one in found] == sorted({one.tick for one in found})
            rest = rows.partition(number).consume(found[2].position, end="tail")
            assert [one.payload async for one in rest] == [b"c", b"d"]
        async with rows.replica(applied.extend):
            assert len(applied) == (4 if barrier else 12)


@pytest.mark.deep
@on_virtual_time
async def test_a_restored_channel_gets_only_what_its_backup_lacks():
    async with serving() as (here, service):
        client = service.native
        await client.create_channel("rows", partitions=2)
        await client.broadcast(["rows"], b"kept", key="kept")
        await here.back_up()
        await client.broadcast(["rows"], b"lost", key="lost")
        await client.delete_channel("rows")
        await bring_back(here, service, "rows")
        for key in ("kept", "lost", "kept", "lost"):
            await client.broadcast(["rows"], key.encode(), key=key)
        found = [
            one.payload async for one in (await client.open_channel("rows")).consume(end="tail")
        ]
        assert sorted(found) == [b"kept", b"kept", b"lost", b"lost"]


@on_virtual_time
async def test_a_replica_refuses_the_position_of_a_broadcast_that_a_restore_has_lost(tmp_path):
    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        async with served(store, partitions=1) as db:
            (kept,) = (await db.client.broadcast(["rows"], b"kept")).values()
            await back_up(store, tmp_path)
            await send(db.rows, *["lost"] * 5)
            (lost,) = (await db.client.broadcast(["rows"], b"lost")).values()
        async with restored(store, tmp_path) as copy, served(copy) as db:
            await send(db.rows, *["new"] * 20)
            async with await db.rows.replica(len) as replica:
                await replica.wait_for(kept)
                with pytest.raises(wp.OutOfRange, match="restored from a backup"):
                    await replica.wait_for(lost)
