"""Holds: shared, renewed, expiring, and invisible to those who list cursors."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import woodpecker as wp
from woodpecker.log.formats.holds import encode_holders, holders_of
from woodpecker.log.formats.records import Cursor
from woodpecker.log.rules.holds import CURSOR, LASTS_MS
from woodpecker.log.upkeep.holds import holding
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


@asynccontextmanager
async def a_log():
    async with wp.connect("memory://", runtime=VirtualRuntime(), background=False) as client:
        log = await client.create_log("orders")
        async with log.open_writer() as writer:
            await writer.append_many([b"x"] * 5)
        yield client.environment, log


async def trimmed_to(log):
    return (await log.trim(5)).trim_point


@on_virtual_time
async def test_a_log_is_held_until_the_last_holder_is_done_however_long_that_takes():
    async with a_log() as (env, log):
        async with holding(env, log.name, log.log_id):
            async with holding(env, log.name, log.log_id):
                assert await log.cursors() == []
            await asyncio.sleep(3 * LASTS_MS / 1000)
            assert await log.is_held()
            assert await trimmed_to(log) == 0
        assert not await log.is_held()
        assert await trimmed_to(log) == 5
        with pytest.raises(wp.NotFound):
            await log.cursor(CURSOR, create=False)


@pytest.mark.parametrize(("ahead_ms", "is_held"), [(0, True), (8 * 3_600_000, False)])
@on_virtual_time
async def test_the_hold_of_a_killed_backup_expires(ahead_ms, is_held):
    async with a_log() as (env, log):
        until_ms = env.runtime.now_us() // 1000 + ahead_ms + LASTS_MS
        await (await log.cursor(CURSOR)).commit(0, data=encode_holders({"dead": until_ms}))
        assert await log.is_held() == is_held
        await asyncio.sleep(LASTS_MS / 1000 + 1)
        assert not await log.is_held()
        assert await trimmed_to(log) == 5


@on_virtual_time
async def test_an_ordinary_cursor_of_that_name_is_left_alone(caplog):
    async with a_log() as (env, log):
        await (await log.cursor(CURSOR)).commit(2, data=b"mine")
        async with holding(env, log.name, log.log_id):
            assert "cannot be held" in caplog.text
        assert [(one.position, one.data) for one in await log.cursors()] == [(2, b"mine")]


@on_virtual_time
async def test_a_store_that_takes_no_writes_does_not_stop_a_copy(monkeypatch, caplog):
    async def refuse(*_, **__):
        raise wp.Unavailable("the disk is full")

    async with a_log() as (env, log):
        monkeypatch.setattr(env.catalog.store, "put", refuse)
        async with holding(env, log.name, log.log_id):
            assert "cannot be held" in caplog.text


def test_the_stored_sample_is_read_and_written_the_same():
    data = Path(__file__).with_name("hold.v1").read_bytes()
    holders = holders_of(CURSOR, Cursor(position=0, data=data))
    assert holders == {"0123456789abcdef0123456789abcdef": 1_700_000_600_000}
    assert encode_holders(holders) == data
