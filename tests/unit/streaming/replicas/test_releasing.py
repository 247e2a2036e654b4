"""A replica's hold is released without room, and by a node's death [C1423, C1424]."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.streaming.replicas.kit import (
    Rows,
    database,
    left_in,
    listed,
    recovered,
    send,
    served,
    with_snapshots,
)
from tests.unit.tools.backup.kit import Address

import woodpecker as wp
from woodpecker.log.rules.disk_space import DiskSpace
from woodpecker.log.upkeep.disks import LocalDisks
from woodpecker.server.findings.replicas import find_replica_needs
from woodpecker.streaming.client.replicas.reports import Reporter
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Quota
from woodpecker.streaming.node.owner import PchannelOwner
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")


class Counter(Rows):
    """A state that is much smaller than its messages."""

    def apply(self, messages):
        self.seen += ["." for _ in messages]


async def fill_quota(db):
    await send(db.rows, "x" * 5_000)
    await db.member.access.change(lambda x: users.with_quota(x, "rows", Quota(bytes_kept=1_000)))
    await asyncio.sleep(10)


@on_virtual_time
async def test_a_channel_at_its_quota_gets_the_snapshots_that_trim_it():
    async with database(1) as db:
        await fill_quota(db)
        async with Counter().of(db.rows, name="keeping") as replica:
            with pytest.raises(wp.Overloaded, match="1000 bytes kept"):
                await replica.snapshot()
        await db.rows.delete_replica("keeping", force=True)
        async with Counter().of(db.rows, trim=True) as replica:
            await replica.snapshot()
        assert (await listed(db), await left_in(db.rows), await recovered(db)) == ([1, 2], "", ".")


@on_virtual_time
async def test_snapshots_that_alone_fill_a_quota_get_no_company():
    async with database(1) as db:
        await fill_quota(db)
        async with Rows().of(db.rows, trim=True) as replica:
            await replica.snapshot()
        async with Counter().of(db.rows, name="second", trim=True) as replica:
            with pytest.raises(wp.Overloaded, match="1000 bytes kept"):
                await replica.snapshot()
        assert await listed(db) == [1]


@pytest.mark.parametrize("trim", [True, False])
@on_virtual_time
async def test_on_a_full_disk_only_a_replica_that_frees_messages_saves(trim, monkeypatch):
    async def measure(*_):
        return DiskSpace(total_bytes=1 << 30, free_bytes=2 << 20, headroom_bytes=2 << 20)

    real = PchannelOwner.status.fget
    async with database(1) as db:
        await with_snapshots(db, "ab", trim=trim)
        await send(db.rows, "c" * 500_000)
        async with Rows().of(db.rows, trim=trim) as replica:
            with monkeypatch.context() as patch:
                refusing = property(lambda owner: replace(real(owner), reason="no room"))
                patch.setattr(PchannelOwner, "status", refusing)
                await asyncio.sleep(3)
                patch.setattr(LocalDisks, "measure", measure)
                if trim:
                    await replica.snapshot()
                else:
                    with pytest.raises(wp.NotWritten, match="too little room"):
                        await replica.snapshot()
        assert await listed(db) == ([3, 4] if trim else [1, 2])
        assert bool(await left_in(db.rows)) is not trim


@on_virtual_time
async def test_a_silent_loader_is_named_and_counted_until_its_connection_ends(monkeypatch):
    async def described():
        (found,) = await db.rows.replicas()
        return found

    async with wp.connect("memory://", runtime=VirtualRuntime()) as store:
        address = Address(store)
        async with served(store, address, partitions=1) as db, address.connect() as other:
            await with_snapshots(db, "ab")
            is_loading, state = asyncio.Event(), Rows()

            async def load(_):
                is_loading.set()
                await asyncio.Event().wait()

            # Its reports never leave, as if `load` blocked the event loop.
            monkeypatch.setattr(Reporter, "add", lambda *_: None)
            rows = await other.open_channel("rows")
            opening = asyncio.ensure_future(rows.replica(state.apply, name="state", load=load))
            await is_loading.wait()
            await with_snapshots(db, "cd")
            await asyncio.sleep(300)
            pinned = await described()
            assert [(node.state, node.loading) for node in pinned.nodes] == [("loading", 2)]
            assert pinned.stored_bytes == sum(one.size for one in pinned.snapshots)
            assert (await listed(db), await left_in(db.rows)) == ([2, 3, 4], "c0 d0")

            await other._env.routing.close()
            await asyncio.sleep(35)
            released = await described()
            assert released.stored_bytes == sum(one.size for one in released.snapshots)
            assert (released.nodes, await listed(db), await left_in(db.rows)) == ((), [3, 4], "d0")
            opening.cancel()
            await asyncio.wait([opening])


@on_virtual_time
async def test_status_names_a_replica_that_a_forced_trim_has_left_unable_to_start():
    async def findings():
        await asyncio.sleep(3)
        return [need.text for need in await find_replica_needs(db.client._env)]

    async with database(1) as db:
        await with_snapshots(db, "ab")
        await db.rows.trim("latest", force=True)
        assert await findings() == []
        await send(db.rows, "c")
        await db.rows.trim("latest", force=True)
        (text,) = await findings()
        assert "replica state of rows" in text
        assert "no node can start" in text
