"""The storage class goes to the objects that stay, because colder classes bill at least 30 days."""

import asyncio

import pytest
from tests.unit.log.storage.bucket_lives import archive_soon, archives_in, until
from tests.unit.log.storage.virtual_bucket import URL, VirtualBucket

from woodpecker.app import client as app
from woodpecker.log.rules import indexing
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming import Standalone
from woodpecker.testing.virtual import on_virtual_time

COLD_URL = f"{URL}&storage_class=STANDARD_IA"
DAY_S = 86_400


def cold_keys(bucket):
    return [key for key, name in bucket.classes.items() if name == "STANDARD_IA"]


@pytest.mark.parametrize("is_archived", [False, True])
@on_virtual_time
async def test_sealed_segments_get_it_unless_their_log_is_archived(monkeypatch, is_archived):
    bucket = VirtualBucket(monkeypatch)
    async with app.connect(COLD_URL, runtime=bucket.runtime, background=False) as client:
        async with (await client.create_log("orders")).open_writer() as writer:
            await writer.append(b"entry")
            if is_archived:
                await LogSpace(writer).mark_short_lived()
        await client.run_background()
    (sealed,) = (key for key in bucket.objects if "/sealed/" in key)
    assert cold_keys(bucket) == ([] if is_archived else [sealed])


@on_virtual_time
async def test_large_blocks_are_rewritten_so_that_they_get_it(monkeypatch):
    monkeypatch.setattr(indexing, "LARGE_BLOCK_BYTES", 0)
    monkeypatch.setattr(indexing, "LARGE_SEGMENT_BYTES", 0)
    bucket = VirtualBucket(monkeypatch)
    async with app.connect(COLD_URL, runtime=bucket.runtime, background=False) as client:
        async with (await client.create_log("orders")).open_writer() as writer:
            await writer.append(b"entry")
        await client.run_background()
    (key,) = cold_keys(bucket)
    assert b"entry" in bucket.objects[key]["body"]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("options", "size", "is_cold"),
    [
        ({}, 20_000, True),
        ({"retention_age_s": 90 * DAY_S}, 20_000, True),
        ({"retention_age_s": 7 * DAY_S}, 20_000, False),
        ({"compact": True}, 20_000, False),
        ({}, 2_000, False),
    ],
)
@on_virtual_time
async def test_archives_get_it_unless_they_soon_expire_or_are_rewritten(
    monkeypatch, options, size, is_cold
):
    archive_soon(monkeypatch, archive_slice_bytes=64 << 10)
    bucket = VirtualBucket(monkeypatch)
    async with (
        app.connect(COLD_URL, runtime=bucket.runtime) as client,
        Standalone(client) as service,
        service.connect() as streaming,
    ):
        channel = await streaming.create_channel("orders", retention_bytes=1 << 30, **options)
        async with channel.producer() as producer:
            await producer.send(bytes(size), key="k")
            await until(lambda: archives_in(bucket))
            assert cold_keys(bucket) == (archives_in(bucket) if is_cold else [])
            # Small slices get the class once they have been merged.
            for _ in range(8):
                await producer.send(bytes(size), key="k")
                await asyncio.sleep(5)
            assert bool(cold_keys(bucket)) == (is_cold or not options)
