"""A segment of large blocks is sealed by adding an index, and keeps its blocks until it is trimmed."""

import asyncio
import json
from dataclasses import replace
from functools import partial
from itertools import count

import pytest
from tests.kit.loads.flood import write_and_seal
from tests.unit.log.background_kit import NAME, Killed, World, check_sound, create, fill, orphans

from woodpecker.bench.distant.model import run_model
from woodpecker.errors import Conflict, Corrupt
from woodpecker.log.formats import keys
from woodpecker.log.journal.objects import ObjectProxy
from woodpecker.log.rules import indexing, retention
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep.background import BackgroundWorker
from woodpecker.log.upkeep.sealing import seal_log, seal_segments
from woodpecker.streaming.member import PchannelLogs

MIB = 1 << 20


@pytest.fixture
def env(monkeypatch):
    """A process for which the kit's blocks of 16 KiB are large, and which soon writes pages."""
    monkeypatch.setattr(indexing, "LARGE_BLOCK_BYTES", 8 << 10)
    monkeypatch.setattr(indexing, "LARGE_SEGMENT_BYTES", 0)
    monkeypatch.setattr(retention, "INLINE_SEALED_MAX", 3)
    monkeypatch.setattr(retention, "PAGE_SEGMENTS", 2)
    return World().env()


async def work(env):
    assert (await BackgroundWorker(env).run_once()).errors == {}


async def segments_of(env):
    return [one async for one in env.segments(await env.catalog.read(NAME))]


async def stored_format(env):
    return json.loads((await env.catalog.store.get(keys.manifest(NAME))).value)["format"]


def damage(env, key, how):
    objects = env.world.bucket.objects
    stored = objects.pop(key)
    if how == "flipped":
        objects[key] = replace(stored, data=stored.data[:-1] + bytes([stored.data[-1] ^ 1]))
    elif how == "truncated":
        objects[key] = replace(stored, data=stored.data[:-1])


def test_a_log_at_full_speed_sends_each_byte_once_and_reads_almost_nothing():
    load = run_model(partial(write_and_seal, seconds=0.3))
    assert load.traffic.bytes["put"] < 1.05 * load.payload_bytes
    assert load.traffic.bytes["get"] < 0.01 * load.payload_bytes


@pytest.mark.parametrize(
    ("kind", "blocks", "mib", "expected"),
    [
        (Kind.OBJECT, 32, 64, True),
        (Kind.OBJECT, 33, 64, False),
        (Kind.OBJECT, 1, 63, False),
        (Kind.FILE, 16, 64, False),
        (Kind.QUORUM, 16, 64, False),
    ],
)
async def test_only_large_segments_of_large_objects_are_indexed(kind, blocks, mib, expected):
    env = World().env()
    await fill(await create(env), 1)
    manifest = await env.catalog.read(NAME)
    (one,) = manifest.segments
    segment = replace(one, kind=kind, bytes=mib * MIB, end=replace(one.end, block=blocks - 1))
    assert indexing.should_index(manifest, segment, has_storage_class=False) == expected


async def test_blocks_survive_paging_and_sweeps_and_go_with_a_trim(env):
    log = await create(env)
    end = await fill(log, 7)
    assert await stored_format(env) == 1
    await work(env)
    assert [one.is_indexed for one in await segments_of(env)] == [True] * 7
    assert (await check_sound(env, log, next_seq=end)).pages
    assert await stored_format(env) == 3
    assert [entry.seq async for entry in log.read(6)] == list(range(6, end))
    await log.trim(before=13)
    await BackgroundWorker(env).run_once(sweep=False)
    assert [key for key in await orphans(env, env.world, log) if "/pages/" not in key] == []
    await work(env)
    await check_sound(env, log, next_seq=end)


async def test_a_size_limit_counts_the_blocks(env):
    await fill(await create(env, retention_bytes=1 << 30), 6)
    await work(env)
    manifest = await env.catalog.read(NAME)
    assert 6 * 65_536 < await env.history(manifest).kept_bytes(manifest) < 7 * 65_536


@pytest.mark.deep
@pytest.mark.parametrize("after", [False, True])
async def test_a_worker_may_be_killed_at_any_write(env, after):
    log = await create(env)
    end = await fill(log, 2)
    await work(env)
    end = await fill(log, 3, first=end)
    await log.trim(before=5)
    for kill_at in count(1):
        world = env.world.copy()
        try:
            await work(world.env(kill_at, after=after))
            break
        except Killed:
            survivor = world.env()
        await check_sound(survivor, log, next_seq=end)
        await work(survivor)
        await check_sound(survivor, log, next_seq=end)
        assert await orphans(survivor, world, log) == []
    assert kill_at > 10


@pytest.mark.parametrize("is_paged", [False, True])
async def test_a_rewrite_that_comes_second_deletes_no_blocks(env, monkeypatch, is_paged):
    log = await create(env)
    end = await fill(log, 5)
    stale, late = await env.catalog.read(NAME), env.world.env()
    late.has_storage_class = lambda _: True
    await seal_log(env, NAME)
    change = late.catalog.change

    async def change_and_pause(*arguments):
        await change(*arguments)
        if is_paged:
            await work(env)

    monkeypatch.setattr(late.catalog, "change", change_and_pause)
    await seal_segments(late, stale, stale.segments[:1])
    await work(env)
    await check_sound(env, log, next_seq=end)
    assert await orphans(env, env.world, log) == []


async def test_no_segment_is_indexed_after_the_option_says_to_rewrite(env):
    log = await create(env)
    await fill(log, 1)
    stale = await env.catalog.read(NAME)
    await log.alter(sealing="rewrite")
    with pytest.raises(Conflict):
        await seal_segments(env, stale, stale.segments)
    await work(env)
    assert [one.is_rewritten for one in await segments_of(env)] == [True]
    assert await stored_format(env) == 1
    assert await orphans(env, env.world, log) == []


async def test_the_index_has_the_producers_as_of_its_segments_end(env):
    log = await create(env)
    for producer in "abc":
        async with await log.open_writer(producer=producer) as writer:
            await writer.append_many([bytes(40_000)], sequence=0)
    await work(env)
    assert all(one.is_indexed for one in await segments_of(env))
    await log.trim(before=2)
    await work(env)
    anchor = (await env.catalog.read(NAME)).anchor
    assert [name for name, _ in anchor.register.producers] == ["a", "b"]
    assert (await log.verify()).entries == 1


@pytest.mark.parametrize("how", ["flipped", "truncated", "missing"])
async def test_a_damaged_index_is_repaired_and_a_damaged_block_is_reported(env, how):
    log = await create(env)
    end = await fill(log, 2)
    await work(env)
    key = (await segments_of(env))[0].sealed.key
    damage(env, key, how)
    with pytest.raises(Corrupt, match=r"\.index"):
        await log.verify()
    assert (await log.verify(repair=True)).repaired == (key,)
    await check_sound(env, log, next_seq=end)
    damage(env, keys.block(log.log_id, 1, 2), how)
    with pytest.raises(Corrupt):
        await log.verify()
    with pytest.raises(Corrupt):
        _ = [entry async for entry in log.read()]
    with pytest.raises(Corrupt, match="cannot be repaired: entries 4 to 7"):
        await log.verify(repair=True)


@pytest.mark.parametrize("how", ["truncated", "missing"])
async def test_a_segment_with_an_incomplete_block_is_not_sealed(env, how):
    log = await create(env)
    await fill(log, 1)
    damage(env, keys.block(log.log_id, 0, 2), how)
    with pytest.raises(Corrupt):
        await seal_log(env, NAME)


async def test_nodes_serve_the_index_and_the_blocks_to_clients_without_credentials(env):
    log = await create(env)
    await fill(log, 1)
    await work(env)
    for key in ((await segments_of(env))[0].sealed.key, keys.block(log.log_id, 0, 1)):
        _, data = await ObjectProxy(env).get("", key, 0, None)
        assert data == env.world.bucket.objects[key].data


def test_the_services_logs_keep_their_large_blocks():
    async def create_one(bucket):
        async with bucket.connect(background=False) as client:
            await PchannelLogs(client, None, 1_000).make(NAME)
            return (await client.environment.catalog.read(NAME)).options.sealing

    assert run_model(create_one) == "auto"


@pytest.mark.deep
def test_reading_and_seeking_take_no_more_requests_than_after_a_rewrite():
    async def requests(bucket, sealing):
        async with bucket.connect(background=False) as client:
            log = await client.create_log(NAME, sealing=sealing)
            async with await log.open_writer() as writer:
                appends = (writer.append(bytes(MIB), timestamp_us=1 + seq) for seq in range(70))
                await asyncio.gather(*appends)
            await client.run_background()
            manifest = await client.environment.catalog.read(NAME)
            assert manifest.has_indexed == (sealing == "auto")
            before = bucket.traffic()
            assert await client.environment.source(manifest, manifest.segments[0]).seq_at(51) == 50
            assert [entry.seq async for entry in log.read(30)] == list(range(30, 70))
            return (bucket.traffic() - before).requests.total()

    indexed, rewritten = (run_model(partial(requests, sealing=one)) for one in ("auto", "rewrite"))
    assert indexed <= rewritten
