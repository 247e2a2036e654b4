"""An archive on real files: in two storages, under an old backup program, and after a lost buffer."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.streaming import Standalone, standalone
from woodpecker.streaming.node.upkeep import scheduler

LOG = "stream.p0"
QUICK = {"archive_interval_ms": 50, "archive_min_age_ms": 0, "checkpoint_age_ms": 50}
QUICK |= {"free_interval_ms": 50, "free_patience_ms": 50}


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(standalone, "SETTINGS", replace(standalone.SETTINGS, **QUICK))
    monkeypatch.setattr(scheduler, "LOOK_MS", 20.0)


@asynccontextmanager
async def serving(path, **options):
    async with (
        wp.connect(path, **options) as store,
        Standalone(store) as service,
        service.connect() as client,
    ):
        await client.create_channel("neighbour", exist_ok=True)
        channel = await client.create_channel("orders", exist_ok=True)
        yield service, await store.open_log(LOG), channel


async def send_and_await_the_trim(log, channel, payload):
    async with channel.producer() as producer:
        position = await producer.send(payload)
    async with asyncio.timeout(60):
        while await log.earliest() <= position.seq:
            await asyncio.sleep(0.05)


async def payloads(channel):
    return [message.payload async for message in channel.consume(end="tail")]


async def test_slices_of_all_storages_survive_maintenance_and_a_backup(tmp_path):
    first, second = Cli(str(tmp_path / "first")), Cli(str(tmp_path / "second"))
    async with serving(tmp_path / "first") as (_, log, channel):
        await send_and_await_the_trim(log, channel, b"here")
        await log.alter(storage=(tmp_path / "elsewhere").as_uri())
        await send_and_await_the_trim(log, channel, b"there")
        assert {one.storage for one in await log.objects.list("archive/")} == {0, 1}
        for words in (("log", "gc"), ("log", "verify", LOG), ("backup", str(tmp_path / "saved"))):
            await asyncio.to_thread(first.json, *words)
        await asyncio.to_thread(first.json, "doctor")
        assert await payloads(channel) == [b"here", b"there"]

    async with wp.connect(tmp_path / "first") as store:
        await store.delete_log(LOG, force=True)
    assert not [path for path in tmp_path.glob("*/**/archive/*") if path.is_file()]

    await asyncio.to_thread(second.json, "restore", str(tmp_path / "saved"))
    async with serving(tmp_path / "second") as (_, _, channel):
        assert await payloads(channel) == [b"here", b"there"]


async def test_a_lost_buffer_disk_loses_only_what_was_not_sealed(tmp_path, monkeypatch):
    where = {"path": tmp_path / "store", "buffer": (tmp_path / "buffer").as_uri()}
    async with serving(**where) as (service, log, channel):
        await send_and_await_the_trim(log, channel, b"sealed")
        leader = service._member.node.owners["p0"].leader
        monkeypatch.setattr(leader.writer, "roll", lambda: None)
        async with channel.producer() as producer:
            for _ in range(3):
                lost = await producer.send(b"lost")
                await asyncio.sleep(0.2)
        async with asyncio.timeout(60):
            while any(one.end and not one.sealed for one in (await log.describe()).segments):
                await asyncio.sleep(0.05)
        shutil.rmtree(tmp_path / "buffer")
        # A loss is accepted only after a restart of the machine, which ends every old writer.
        monkeypatch.setattr("woodpecker.log.segments.file.directory.boot_id", lambda: "88" * 16)
        async with wp.connect(where["path"], buffer=(tmp_path / "new").as_uri()) as other:
            report = await (await other.open_log(LOG)).recover(accept_loss=True)
        assert report.loss is not None
    async with serving(tmp_path / "store", buffer=(tmp_path / "new").as_uri()) as (_, log, channel):
        await send_and_await_the_trim(log, channel, b"later")
        assert await payloads(channel) == [b"sealed", b"later"]
        with pytest.raises(wp.OutOfRange, match="lost its newest entries"):
            await anext(aiter(channel.consume(lost)))
