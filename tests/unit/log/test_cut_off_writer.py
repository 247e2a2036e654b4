"""A writer with an empty segment cannot reach the metadata, which may have been restored [L43]."""

import asyncio
import random
from contextlib import suppress

import pytest
from tests.kit.sim.fleet import Fleet
from tests.kit.sim.rewind import _Historian
from tests.kit.sim.world import World

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.rules.staleness import StaleMetadata
from woodpecker.testing.sim.loop import simulated_loop
from woodpecker.testing.sim.weather import Fault, Weather
from woodpecker.tools.repair.store import apply_repair, plan_repair

MODES = ["object", "quorum"]
NODES = ["n1", "n2", "n3"]


def run(scenario, mode, **options):
    """Call ``scenario(world, writer, rival, put_back)`` just after a roll."""

    async def main(world):
        world.witness = _Historian(world)
        fleet = Fleet(world, random.Random(0), lambda: (Weather(), Weather()))
        if mode == "quorum":
            fleet.start(3)
            await fleet.wait_up()
        own, rival = (world.machine(n, Weather(), Weather()).client(background=False) for n in "wr")
        async with own, rival:
            log = await own.create_log("a", mode=mode, **options)
            async with log.open_writer() as writer:
                await writer.append(b"one")
                writer.roll()
                await asyncio.sleep(2)
                old = await world.records.get(keys.manifest("a"))
                # This drops an empty segment, so no seal gives the old manifest away.
                writer.roll()
                await asyncio.sleep(1)

                async def put_back():
                    now = await world.records.get(old.key)
                    await world.records.put(old.key, old.value, expect=now.version)

                await scenario(world, writer, rival, put_back)
        await fleet.end()

    with simulated_loop() as loop:
        loop.run_until_complete(main(World(loop, 0)))


@pytest.mark.parametrize("mode", MODES)
def test_no_seq_is_given_to_two_writers(mode):
    async def scenario(world, writer, rival, put_back):
        world.to_records.cut_off["w"] = Fault.REFUSING
        if mode == "quorum":
            world.to_objects.cut_off["w"] = Fault.REFUSING
        await asyncio.sleep(30)
        await put_back()
        with suppress(StaleMetadata):
            async with (await rival.open_log("a")).open_writer() as second:
                assert await writer.append(b"lost") != second.next_seq
        assert await writer.append(b"two") == 1
        env = rival.environment
        assert not (await apply_repair(env, await plan_repair(env))).problems
        with pytest.raises(wp.WoodpeckerError):
            await writer.append(b"lost")
        assert [one.payload async for one in (await rival.open_log("a")).read()] == [b"one", b"two"]

    run(scenario, mode)


@pytest.mark.parametrize("mode", MODES)
def test_an_idle_writer_writes_one_empty_block_and_then_rests(mode):
    async def scenario(_world, writer, rival, _put_back):
        await asyncio.sleep(90)
        assert not (await rival.run_background()).errors
        assert not (await plan_repair(rival.environment)).logs
        log = await rival.open_log("a")
        report = await log.verify()
        assert (report.entries, report.blocks) == (1, 2)
        assert await writer.append(b"two") == 1
        assert (await log.trim(1)).trim_point == 1

    run(scenario, mode, segment_max_blocks=1, segment_max_age_s=10)


def cut_off_from_data(world):
    world.to_objects.cut_off["w"] = Fault.REFUSING
    for node in NODES:
        world.network.cut("w", node)


@pytest.mark.parametrize("metadata_away_s", [0, 200])
@pytest.mark.parametrize("mode", MODES)
def test_an_idle_writer_survives_an_outage_that_holds_up_its_empty_block(mode, metadata_away_s):
    async def scenario(world, writer, rival, _put_back):
        cut_off_from_data(world)
        world.to_records.cut_off["w"] = Fault.REFUSING
        await asyncio.sleep(200)
        world.to_objects.cut_off.clear()
        for node in NODES:
            world.network.heal("w", node)
        await asyncio.sleep(metadata_away_s)
        world.to_records.cut_off.clear()
        assert await writer.append(b"two") == 1
        await writer.close()
        assert [one.payload async for one in (await rival.open_log("a")).read()] == [b"one", b"two"]

    run(scenario, mode)


@pytest.mark.parametrize("call", ["append", "flush", "close"])
@pytest.mark.parametrize("mode", MODES)
def test_whoever_waits_behind_an_empty_block_gets_an_error_in_time(mode, call):
    async def scenario(world, writer, _rival, _put_back):
        cut_off_from_data(world)
        await asyncio.sleep(200)
        waiting = writer.append(b"two") if call == "append" else getattr(writer, call)()
        with pytest.raises(wp.WoodpeckerError):
            await asyncio.wait_for(waiting, 70)

    run(scenario, mode, segment_max_age_s=7200)
