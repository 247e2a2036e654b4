"""A restore uses seqs again, so whoever is ahead of it must not take its place for progress [C880]."""

import asyncio

import pytest
from tests.unit.streaming.replicas.kit import Pausing, send, served, with_snapshots, write_round
from tests.unit.tools.backup.kit import Address, back_up, restored

import woodpecker as wp
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

pytestmark = pytest.mark.usefixtures("no_threads")

LOST = ["lost"] * 60


@pytest.mark.parametrize("how", ["send", "broadcast", "catch_up"])
@on_virtual_time
async def test_a_replica_that_has_not_noticed_the_restore_misses_no_write(how, tmp_path):
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        (address := Address(store)).connect() as client,
    ):
        async with served(store, address) as db:
            await with_snapshots(db, "ab")
            await back_up(store, tmp_path)
            replica = await (state := Pausing()).of(await client.open_channel("rows"), db.saved)
            for text in LOST:
                await write_round(db, text, replica)
            state.running.clear()
            await write_round(db, "last")
            await asyncio.sleep(1)
        async with restored(store, tmp_path) as copy, served(copy, address) as db, replica:
            if how == "broadcast":
                (position,) = (await db.client.broadcast(["rows:0"], b"c0")).values()
            else:
                position = await send(db.rows.partition(0), "c0")
            assert position < replica.positions[0]
            asyncio.get_running_loop().call_later(20, state.running.set)
            try:
                await (replica.catch_up() if how == "catch_up" else replica.wait_for(position))
                assert sorted(state.seen) == ["a0", "a1", "b0", "b1", "c0"]
            finally:
                state.running.set()


@pytest.mark.parametrize("has_point", [False, True])
@pytest.mark.parametrize("is_ahead", [False, True])
@on_virtual_time
async def test_a_reader_catches_up_only_if_the_restore_kept_its_place(
    is_ahead, has_point, tmp_path
):
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        (address := Address(store)).connect() as client,
    ):
        async with served(store, address, partitions=1) as db:
            await send(db.rows, "a", "b", "c")
            await back_up(store, tmp_path)
            await send(db.rows, *LOST)
            reader = (await client.open_channel("rows")).consume(credit_bytes=1)
            for _ in range(len(LOST) if is_ahead else 2):
                await anext(reader)
        async with restored(store, tmp_path) as copy, served(copy, address) as db, reader:
            if is_ahead:
                position = await send(db.rows, "d")
                with pytest.raises(wp.OutOfRange, match="restored from a backup"):
                    await reader.catch_up(position.after() if has_point else None)
            else:
                async with db.rows.consume() as other:
                    await reader.catch_up((await anext(other)).position.after())


@on_virtual_time
async def test_a_reader_notices_a_restore_that_closely_follows_another(tmp_path):
    async with (
        wp.connect("memory://", runtime=VirtualRuntime()) as store,
        (address := Address(store)).connect() as client,
    ):
        async with served(store, address, partitions=1) as db:
            await send(db.rows, "a")
            await back_up(store, tmp_path)
        async with restored(store, tmp_path) as first, served(first, address) as db:
            lost = await send(db.rows, *LOST)
            reader = (await client.open_channel("rows")).consume(credit_bytes=1)
            for _ in LOST:
                await anext(reader)
        await asyncio.sleep(10)
        async with restored(store, tmp_path) as second, served(second, address) as db, reader:
            assert 0 < (await send(db.rows, "b")).term - lost.term < 100
            with pytest.raises(wp.OutOfRange, match="restored from a backup"):
                await reader.catch_up()
