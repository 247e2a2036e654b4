"""A writer whose open segment is empty keeps running through a restore of the metadata [L43]."""

import asyncio
import random

import pytest
from tests.kit.faulty import Fault
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.world import World
from tests.unit.log.test_quorum_rolls import LOG, NAME, a_site

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.handle import Log
from woodpecker.log.integrity.staleness import RECENT_MS
from woodpecker.log.write.segment_chain import SegmentChain
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Weather
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.repair.finding import OldLog
from woodpecker.tools.repair.store import _repair_log


async def roll_and_idle(writer):
    """Imitate a pause of the process after a roll. Return the manifest's record from before it."""
    chain, store = writer._committer.chain, writer._committer.env.catalog.store
    await writer.append(b"one")
    old = await store.get(keys.manifest(NAME))
    writer.roll()
    while chain.current is None or chain.has_blocks:
        await asyncio.sleep(0.01)
    chain._confirmed_ms -= RECENT_MS + 1
    return old


async def forget_segment(writer):
    old, store = await roll_and_idle(writer), writer._committer.env.catalog.store
    await store.put(old.key, old.value, expect=(await store.get(old.key)).version)


async def check_is_fenced(log, writer, *, has_rival):
    rival = await log.open_writer() if has_rival else None
    with pytest.raises(wp.Fenced) as refused:
        await writer.append(b"lost")
    assert refused.value.outcome == "not_written"
    async with rival or await log.open_writer() as second:
        assert await second.append(b"two") == 1
    assert [one.payload async for one in log.read()] == [b"one", b"two"]


@pytest.fixture(params=["file", "object"])
async def log(request, tmp_path):
    async with wp.connect(tmp_path, background=False) as client:
        yield await client.create_log(NAME, mode=request.param)


@pytest.mark.parametrize("has_rival", [False, True])
async def test_the_writer_is_fenced(log, has_rival):
    async with log.open_writer() as writer:
        await forget_segment(writer)
        await check_is_fenced(log, writer, has_rival=has_rival)


@pytest.mark.parametrize("has_rival", [False, True])
@on_virtual_time
async def test_the_writer_of_a_quorum_is_fenced(has_rival):
    async with a_site(3) as site, await site.writer() as writer:
        await forget_segment(writer)
        site.on_metadata.script("read", Fault.UNAVAILABLE, key=keys.manifest(NAME))
        await check_is_fenced(Log(site.env, NAME, LOG), writer, has_rival=has_rival)


async def test_without_the_check_two_writers_have_the_same_seq(log, monkeypatch):
    monkeypatch.setattr(SegmentChain, "may_be_forgotten", lambda _: False)
    async with log.open_writer() as writer:
        await forget_segment(writer)
        async with log.open_writer() as rival:
            assert await writer.append(b"lost") == rival.next_seq


async def test_closing_the_writer_leaves_nothing_that_needs_a_repair(log):
    async with log.open_writer() as writer:
        await forget_segment(writer)
    async with log.open_writer() as second:
        assert await second.append(b"two") == 1


@on_virtual_time
async def test_only_the_first_block_costs_a_read():
    async with a_site(3) as site, await site.writer() as writer:
        await roll_and_idle(writer)
        assert not writer._committer.is_idle(), "a lone append would skip the check"
        site.on_metadata.requests.clear()
        for seq in (1, 2, 3):
            assert await writer.append(b"more") == seq
        assert site.on_metadata.requests == [("read", keys.manifest(NAME))]


@pytest.mark.parametrize("trouble", [("is_away", True), ("delay_ms", 3_600_000)])
@on_virtual_time
async def test_appends_continue_without_the_metadata_store(trouble, monkeypatch):
    async with a_site(3) as site, await site.writer() as writer:
        await roll_and_idle(writer)
        await asyncio.sleep(30)
        with monkeypatch.context() as patch:
            patch.setattr(site.on_metadata, *trouble)
            await asyncio.sleep(60)
            assert await asyncio.wait_for(writer.append(b"two"), 10) == 1


@on_virtual_time
async def test_a_writer_without_evidence_refuses_entries_until_the_metadata_answers():
    async with a_site(3) as site, await site.writer() as writer:
        await roll_and_idle(writer)
        site.on_metadata.is_away = True
        with pytest.raises(wp.NotWritten, match="try again later"):
            await writer.append(b"refused")
        site.on_metadata.is_away = False
        assert await writer.append(b"two") == 1


@pytest.mark.parametrize("error", [None, wp.Fenced, wp.OutcomeUnknown])
@on_virtual_time
async def test_a_first_block_that_is_stored_late_needs_the_manifest(error, monkeypatch):
    async with a_site(3) as site, await site.writer() as writer:
        await (forget_segment if error is wp.Fenced else roll_and_idle)(writer)
        chain = writer._committer.chain
        # The pause begins only once the block has been sent.
        monkeypatch.setattr(
            chain,
            "may_be_forgotten",
            lambda: chain.has_blocks and SegmentChain.may_be_forgotten(chain),
        )
        site.on_metadata.is_away = error is wp.OutcomeUnknown
        if error is None:
            assert await writer.append(b"two") == 1
        else:
            with pytest.raises(error):
                await writer.append(b"two")
            assert [one.first_seq for one in writer._committer.doubts] == [1]


async def test_an_empty_block_is_evidence_and_the_repair_fences_it(log):
    async with log.open_writer() as writer:
        await forget_segment(writer)
        committer = writer._committer
        committer.chain._confirmed_ms += RECENT_MS
        committer._guard._leave_evidence()
        await writer.flush()
        with pytest.raises(wp.Corrupt, match="segment 1 was opened"):
            await log.open_writer()
        old = (await committer.env.catalog.load_unchecked(NAME)).manifest
        await _repair_log(committer.env, OldLog(old, is_new=False), accept_loss=False, count=None)
        with pytest.raises(wp.Fenced):
            await writer.append(b"lost")
    assert (await log.verify()).entries == 1


async def check_repair_fences(log, writer):
    """A writer may start before the repair if the old manifest lacks only a seal or a drop."""
    await roll_and_idle(writer)
    await writer._committer.chain.confirm_open()
    env = writer._committer.env
    await _repair_log(
        env, OldLog(await env.catalog.read(NAME), is_new=False), accept_loss=False, count=None
    )
    with pytest.raises(wp.Fenced):
        await writer.append(b"lost")
    async with log.open_writer() as second:
        assert await second.append(b"two") == 1


async def test_a_repair_fences_a_segment_that_was_just_opened(log):
    async with log.open_writer() as writer:
        await check_repair_fences(log, writer)


def test_a_repair_fences_a_segment_that_was_just_opened_on_nodes():
    async def run(world):
        fleet = Fleet(world, random.Random(0), lambda: (Weather(), Weather()))
        fleet.start(3)
        await fleet.wait_up()
        async with world.machine("c", Weather(), Weather()).client(background=False) as client:
            log = await client.create_log(NAME, mode="quorum")
            async with log.open_writer() as writer:
                await check_repair_fences(log, writer)
        await fleet.end()

    with simulated_loop() as loop:
        loop.run_until_complete(run(World(loop, 0)))
