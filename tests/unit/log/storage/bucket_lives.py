"""The short lives of a log and of a streaming service on a ``VirtualBucket``. Both check their data."""

import asyncio
from dataclasses import replace

from tests.unit.log.storage.virtual_bucket import URL

from woodpecker.app import client as app
from woodpecker.streaming import Standalone, standalone
from woodpecker.streaming.core.archive.rules import PREFIX as ARCHIVE
from woodpecker.streaming.standalone import settings_for

PAYLOADS = [b"entry %d" % number for number in range(3)]


def archive_soon(monkeypatch, **more):
    """Make the service archive within seconds, so that a life has few heartbeats."""
    soon = {"archive_interval_ms": 1000, "archive_min_age_ms": 1000, "free_interval_ms": 1000}
    monkeypatch.setattr(
        standalone, "settings_for", lambda store: replace(settings_for(store), **soon, **more)
    )


async def until(condition):
    for _ in range(2000):
        if condition():
            return
        await asyncio.sleep(0.25)
    raise AssertionError("it did not happen")


def archives_in(bucket):
    return [key for key in bucket.objects if f"/objects/{ARCHIVE}" in key]


async def life_of_a_log(bucket):
    """Connect, create, append, take over, seal, read and delete."""
    async with app.connect(URL, runtime=bucket.runtime, background=False) as client:
        log = await client.create_log("orders", retention_age_s=3600)
        first = await log.open_writer()
        for payload in PAYLOADS[:-1]:
            await first.append(payload)
        async with log.open_writer() as second:
            await second.append(PAYLOADS[-1])
        assert [bytes(entry.payload) async for entry in log.read()] == PAYLOADS
        report = await client.run_background()
        assert (report.sealed, report.errors) == (2, {})
        # The deletion below cannot remove a sealed object that arrives after it.
        await asyncio.sleep(1)
        assert [bytes(entry.payload) async for entry in log.read()] == PAYLOADS
        await (await log.cursor("shop")).commit(1)
        assert (await log.cursor("shop")).position == 1
        await log.objects.put("note", b"kept")
        assert await log.objects.get("note") == b"kept"
        await client.delete_log("orders")
        assert await client.list_logs() == []
        assert [key for key in bucket.objects if "/sealed/" in key and "/note-" not in key] == []


async def life_of_a_service(bucket):
    """Connect, create, produce, archive, restart, consume and delete. Call ``archive_soon`` first."""
    async with app.connect(URL, runtime=bucket.runtime) as client:
        async with Standalone(client) as service, service.connect() as streaming:
            channel = await streaming.create_channel("orders", retention_bytes=1 << 30)
            async with channel.producer() as producer:
                for payload in PAYLOADS:
                    await producer.send(payload)
            await until(lambda: archives_in(bucket))
            await asyncio.sleep(1)
        async with Standalone(client) as service, service.connect() as streaming:
            channel = await streaming.open_channel("orders")
            assert [
                bytes(message.payload) async for message in channel.consume(end="tail")
            ] == PAYLOADS
            await streaming.delete_channel("orders")
            assert await streaming.list_channels() == []
