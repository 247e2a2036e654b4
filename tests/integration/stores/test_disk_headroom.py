"""Producers cannot fill a disk so far that subscribers stop or that no space can be freed."""

import asyncio
import os
import shutil
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.integration.stores.test_full_disk import fill

import woodpecker as wp
from woodpecker.log.rules import disk_space
from woodpecker.log.segments.file import append
from woodpecker.log.storage.local_files import TEMP_PREFIX
from woodpecker.streaming import standalone
from woodpecker.streaming.node.archive import store as archive_store
from woodpecker.streaming.node.archive.joining import Join
from woodpecker.streaming.standalone import Standalone

JOBS = [b"%d" % number for number in range(10)]
QUICK = {
    "archive_interval_ms": 200,
    "archive_min_age_ms": 0,
    "archive_object_bytes": 1 << 20,
    "archive_slice_bytes": 1 << 20,
    "archive_unjoined_slices": 0,
    "free_interval_ms": 200,
    "free_patience_ms": 0,
}


@asynccontextmanager
async def a_service(disk):
    async with (
        asyncio.timeout(60),
        wp.connect(disk / "store") as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        yield service, client


async def create_channels(client):
    await client.create_channel("large")
    async with (await client.create_channel("jobs")).producer() as producer:
        await producer.send_many(JOBS)


async def produce_until_refused(service):
    for size_bytes in (200_000, 100):
        reason = ""
        # On a busy machine, a send can also run out of time while there is room.
        while "no room" not in reason:
            try:
                async with (
                    service.connect(timeout_s=0.5) as client,
                    (await client.open_channel("large")).producer() as producer,
                ):
                    while True:
                        await producer.send(os.urandom(size_bytes))
            except wp.WoodpeckerError as error:
                reason = str(error)


async def finish_one_by_one(client, expected):
    channel = await client.open_channel("jobs")
    for name, shared in (("ordinary", False), ("queue", True)):
        found = []
        for _ in expected:
            async with channel.subscribe(name, shared=shared) as subscription:
                message = await anext(aiter(subscription))
                found.append(message.payload)
                await subscription.ack(message)
        # A queue promises no order.
        assert (sorted(found) if shared else found) == expected


async def test_subscribers_continue_when_another_program_has_filled_the_disk(small_disk):
    async with a_service(small_disk) as (service, client):
        await create_channels(client)
        fill(small_disk)
        await produce_until_refused(service)
        await finish_one_by_one(client, JOBS[:3])
        (small_disk / "of-others").unlink()


@pytest.mark.parametrize("remedy", ["trim", "delete"])
async def test_a_disk_that_producers_filled_is_served_and_can_be_freed(
    small_disk, monkeypatch, remedy
):
    async with a_service(small_disk) as (service, client):
        await create_channels(client)
        await produce_until_refused(service)
        await finish_one_by_one(client, JOBS[:3])
    monkeypatch.setattr(standalone, "SETTINGS", replace(standalone.SETTINGS, **QUICK))
    async with a_service(small_disk) as (_, client):
        await finish_one_by_one(client, JOBS[3:6])
        if remedy == "trim":
            await (await client.open_channel("large")).trim("latest")
        else:
            await client.delete_channel("large")
        while shutil.disk_usage(small_disk).free < 20 << 20:
            await asyncio.sleep(0.1)
        async with (await client.open_channel("jobs")).producer() as producer:
            await producer.send(b"new")
        await finish_one_by_one(client, [*JOBS[6:], b"new"])


async def test_an_earlier_read_does_not_keep_a_deleted_segment_on_the_disk(small_disk, monkeypatch):
    settings = replace(
        standalone.SETTINGS, tail_bytes=1 << 20, free_interval_ms=200, free_roll_bytes=4 << 20
    )
    monkeypatch.setattr(standalone, "SETTINGS", settings)
    async with a_service(small_disk) as (service, client):
        await client.create_channel("neighbour")
        large = await client.create_channel("large")
        await produce_until_refused(service)
        assert (await large.count()).messages
        await client.delete_channel("large")
        while shutil.disk_usage(small_disk).free < 20 << 20:
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("is_noticed", [True, False], ids=["nearly full", "full"])
async def test_a_join_that_runs_out_of_space_leaves_nothing_and_is_repeated(
    small_disk, monkeypatch, is_noticed
):
    def uploads():
        return [*small_disk.glob(f"**/archive/{TEMP_PREFIX}*")]

    async def fill_halfway(*arguments):
        async for part in parts_of(*arguments):
            yield part
            if not sizes:
                sizes.extend(path.stat().st_size for path in uploads())
                usage = shutil.disk_usage(small_disk)
                left_bytes = usage.total // 4 + 300_000 if is_noticed else 0
                others.write_bytes(bytes(usage.free - left_bytes))

    async def reporting_run(join):
        await quiet.wait()
        try:
            await run(join)
        except wp.WoodpeckerError as error:
            outcomes.put_nowait(str(error))
            raise
        outcomes.put_nowait("joined")

    small = {"archive_block_bytes": 50_000, "archive_built_bytes": 100_000}
    # Freeing would make room, so it goes by the clock here, and waits.
    monkeypatch.setattr(disk_space, "room_on", lambda *_, **__: disk_space.ample_room(1 << 20))
    monkeypatch.setattr(append, "room_on", lambda _: disk_space.ample_room())
    slow = {"archive_interval_ms": 50, "free_interval_ms": 600_000}
    settings = replace(standalone.SETTINGS, **QUICK | small | slow)
    monkeypatch.setattr(standalone, "SETTINGS", settings)
    parts_of, run, sizes, others = Join._bytes, Join.run, [], small_disk / "of-others"
    outcomes, quiet = asyncio.Queue(), asyncio.Event()
    monkeypatch.setattr(Join, "_bytes", fill_halfway)
    monkeypatch.setattr(Join, "run", reporting_run)
    if is_noticed:
        monkeypatch.setattr(archive_store, "ROOM_EVERY_BYTES", 1)
    sent = [os.urandom(51_000) for _ in range(21)]
    async with a_service(small_disk) as (service, client):
        await create_channels(client)
        channel = await client.open_channel("large")
        async with channel.producer() as producer:
            for payload in sent:
                await producer.send(payload)
            leader = service._member.node.leader_of(channel.pchannel)
            while leader.sequencer.fold.uncopied:
                await asyncio.sleep(0.02)
            quiet.set()
            assert ("no room" if is_noticed else "space") in await outcomes.get()
            assert (len(sizes), uploads()) == (1, [])
            if not is_noticed:
                others.unlink()
            await producer.send(b"later")
        others.unlink(missing_ok=True)
        assert await outcomes.get() == "joined"
        assert [one.payload async for one in channel.consume(end="tail")] == [*sent, b"later"]
