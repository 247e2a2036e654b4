"""The bucket follows each change of a log's options, and never blames current metadata [C580]."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from prometheus_client import CollectorRegistry
from tests.unit.log.test_old_metadata import put_back, repair, write

import woodpecker as wp
from woodpecker.log.integrity.noting import note_store
from woodpecker.log.integrity.option_notes import RETRY_MS, list_options
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.observability.prometheus import PrometheusObserver
from woodpecker.testing.virtual import on_virtual_time


@asynccontextmanager
async def a_log(registry=None, **options):
    observer = PrometheusObserver(registry or CollectorRegistry())
    async with wp.connect("memory://", background=False, observer=observer) as client:
        log = await client.create_log("a", **options)
        await write(log, b"one")
        yield client, log


async def snapshot(client):
    return await client.environment.catalog.store.list("meta/")


async def recovered(client, name="a"):
    await put_back(client, [])
    await repair(client)
    return (await client.environment.catalog.read(name)).options


async def test_a_running_writer_does_not_apply_a_restored_retention():
    async with a_log(retention_bytes=1) as (client, log), log.open_writer() as writer:
        await writer.append(b"two")
        old = await snapshot(client)
        await log.alter(retention_bytes=None)
        await put_back(client, old)
        assert isinstance((await client.run_background()).errors["a"], StaleMetadata)
        assert (await client.environment.catalog.load_unchecked("a")).manifest.trim_point == 0


async def test_a_change_without_a_note_is_no_alarm_and_is_noted_later(monkeypatch):
    async with a_log() as (client, log):
        await log.alter(linger_ms=1)
        with monkeypatch.context() as older_version:
            older_version.setattr(client.environment.catalog, "guard", None)
            await log.alter(linger_ms=2)
        await log.verify()
        await note_store(client.environment)
        assert (await recovered(client)).linger_ms == 2


async def test_a_snapshot_with_the_current_options_can_be_altered():
    async with a_log() as (client, log):
        old = await snapshot(client)
        for linger_ms in (1, 0):
            await log.alter(linger_ms=linger_ms)
        await put_back(client, old)
        await log.alter(linger_ms=2)
        await log.verify()
        assert (await recovered(client)).linger_ms == 2


async def test_notes_do_not_pile_up_and_go_with_their_log():
    async with a_log() as (client, log):
        for linger_ms in range(9):
            await log.alter(linger_ms=linger_ms)
        assert len(await list_options(client.environment, log.log_id)) == 2
        await client.delete_log("a")
        assert not await list_options(client.environment, log.log_id)
        assert not [one for one in await snapshot(client) if log.log_id in one.key]


@pytest.mark.parametrize("hangs", [False, True])
@on_virtual_time
async def test_notes_follow_an_outage(monkeypatch, hangs):
    async def fail(*_):
        await asyncio.sleep(10 * hangs)
        raise wp.Unavailable("the bucket is down")

    registry = CollectorRegistry()
    async with a_log(registry) as (client, log):
        with monkeypatch.context() as outage:
            outage.setattr(client.environment.adapters.objects(""), "create", fail)
            await log.alter(linger_ms=1)
            new = await client.create_log("b", linger_ms=2)
            await asyncio.sleep(60)
            assert registry.get_sample_value("woodpecker_pending_notes") == 2
        await asyncio.sleep(120 + RETRY_MS / 1000)
        assert registry.get_sample_value("woodpecker_pending_notes") == 0
        await write(new, b"one")
        assert [(await recovered(client, name)).linger_ms for name in "ab"] == [1, 2]


async def test_a_damaged_number_is_rewritten():
    async with a_log() as (client, log):
        await log.alter(linger_ms=1)
        store = client.environment.catalog.store
        (record,) = await store.list("meta/options/")
        await store.put(record.key, b"damaged", expect=record.version)
        await log.alter(linger_ms=2)
        assert (await recovered(client)).linger_ms == 2
