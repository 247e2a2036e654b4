"""What a writer learns about its log's storage, and segments that are trimmed without being sealed."""

import pytest
from tests.unit.log.background_kit import World, check_sound, create, fill, orphans

import woodpecker as wp
from woodpecker.errors import Fenced
from woodpecker.log.rules import space
from woodpecker.log.upkeep.retention import drop_trimmed
from woodpecker.log.upkeep.sealing import seal_log
from woodpecker.log.upkeep.space import LogSpace


async def short_lived(env, segments):
    log = await create(env)
    async with await log.open_writer() as writer:
        await LogSpace(writer).mark_short_lived()
    return log, await fill(log, segments)


async def seal_in_background(env, log):
    return await seal_log(env, log.name, leave_ms=1)


async def test_entries_in_a_file_are_safe_once_they_are_sealed(tmp_path):
    async with wp.connect("memory://safe", buffer=str(tmp_path), background=False) as client:
        log = await client.create_log("a", mode="file")
        async with await log.open_writer() as writer:
            await writer.append(b"closed")
        async with await log.open_writer() as writer:
            await writer.append(b"open")
            assert (await LogSpace(writer).layout()).safe == 0
            await client.run_background()
            assert (await LogSpace(writer).layout()).safe == 1


async def test_blocks_in_the_bucket_are_safe_unless_a_file_precedes_them(tmp_path):
    async with wp.connect("memory://mixed", buffer=str(tmp_path), background=False) as client:
        log = await client.create_log("a", mode="file")
        async with await log.open_writer() as writer:
            await writer.append(b"file")
        await log.alter(mode="object")
        async with await log.open_writer() as writer:
            await writer.append(b"object")
            assert (await LogSpace(writer).layout()).safe == 0
            await client.run_background()
            assert (await LogSpace(writer).layout()).safe == 2


async def test_a_replaced_writer_is_told_nothing():
    log = await create(World().env())
    async with await log.open_writer() as old, await log.open_writer():
        with pytest.raises(Fenced):
            await LogSpace(old).layout()


async def test_short_lived_segments_are_dropped_without_being_sealed_or_read_again(monkeypatch):
    world = World()
    env = world.env()
    log, tail = await short_lived(env, 4)
    assert await seal_in_background(env, log) == 0
    monkeypatch.setattr("woodpecker.log.write.checkpoints.scan_blocks", None)
    await log.trim(8)
    assert await drop_trimmed(env, log.name) == 2
    await check_sound(env, log, next_seq=tail)
    assert await orphans(env, world, log) == []


async def test_a_dropped_unsealed_segment_leaves_its_producers_in_the_anchor():
    env = World().env()
    log = await create(env)
    async with await log.open_writer(producer="p") as writer:
        await writer.append(b"plain", timestamp_us=1)
    await fill(log, 1, first=1)
    await log.trim(1)
    assert await drop_trimmed(env, log.name) == 1
    assert (await env.catalog.read(log.name)).anchor.register.producer("p") is not None


@pytest.mark.parametrize("why", ["old", "many", "asked"])
async def test_short_lived_segments_that_stay_are_sealed_after_all(why, monkeypatch):
    world = World()
    env = world.env()
    log, tail = await short_lived(env, 3)
    if why == "old":
        world.runtime.ahead_us = space.UNSEALED_MS * 1000
    if why == "many":
        monkeypatch.setattr(space, "MOST_UNSEALED", 2)
    assert await (seal_log(env, log.name) if why == "asked" else seal_in_background(env, log)) > 0
    await check_sound(env, log, next_seq=tail)


async def test_a_short_lived_file_is_sealed_at_once(tmp_path):
    async with wp.connect("memory://short", buffer=str(tmp_path), background=False) as client:
        log = await client.create_log("a", mode="file")
        async with await log.open_writer() as writer:
            await LogSpace(writer).mark_short_lived()
            await writer.append(b"only on the buffer disk")
        assert await seal_in_background(client.environment, log) == 1
