"""By default there is about one shared pchannel for each node."""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

import pytest
from tests.unit.streaming.coordinator.kit import World, owner_of

from woodpecker.streaming.codec.records import COUNTERS, FEATURES
from woodpecker.streaming.coordinator.placing import Placing
from woodpecker.streaming.core.features import LEVEL
from woodpecker.streaming.core.records import Counters, Features
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.requests import AddPchannels, CreateChannel, Drain, ListChannels
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time

pytestmark = pytest.mark.deep


async def running(nodes, *, stored=0, **settings):
    world = World(replace(DEFAULTS, **settings))
    if stored:
        await world.records.change(COUNTERS, lambda _: Counters(pchannels=stored))
        await world.records.change(FEATURES, lambda _: Features(level=LEVEL))
    await world.coordinator()
    await join(world, *(f"n{number}" for number in range(nodes)))
    return world


async def join(world, *names):
    for name in names:
        await world.node(name)
    await world.sleep(40)
    await world.until(world.all_assigned)


async def create(world, name, partitions=1, **more):
    await world.ask(CreateChannel(name=name, request=name, partitions=partitions, **more))


async def logs_of(world, prefix):
    found = (await world.ask(ListChannels(prefix=prefix, parts=True))).channels
    return Counter(each.pchannel for each in found)


async def partitions_by_node(world, topic):
    pchannels = await world.pchannels()
    found = (await world.ask(ListChannels(prefix=topic, parts=True))).channels
    return Counter(owner_of(pchannels[each.pchannel]).node for each in found)


@on_virtual_time
async def test_a_topic_created_on_the_first_member_spreads_over_the_next_two():
    world = await running(1)
    await create(world, "early", 6)
    await join(world, "n1", "n2")
    assert await partitions_by_node(world, "early") == {"n0": 2, "n1": 2, "n2": 2}
    await create(world, "late", 6)
    assert len(await world.pchannels()) == 3
    await world.stop()


@on_virtual_time
async def test_nodes_that_join_later_get_a_log_each_for_new_channels():
    world = await running(3)
    await create(world, "own", 2, own_log=True)
    await join(world, "n3", "n4", "n5", "n6")
    await asyncio.gather(*(create(world, name, 7) for name in ("a", "b", "c")))
    assert len(await world.pchannels()) == 7 + 2
    await world.sleep(60)
    assert sorted((await partitions_by_node(world, "b")).values()) in ([1] * 7, [1] * 5 + [2])
    await world.stop()


@on_virtual_time
async def test_replacing_a_node_adds_no_log():
    world = await running(3)
    await join(world, "new")
    await world.ask(Drain(node="n0"))
    await world.sleep(10)
    await create(world, "orders", 3)
    assert await partitions_by_node(world, "orders") == {"n1": 1, "n2": 1, "new": 1}
    assert len(await world.pchannels()) == 3
    await world.stop()


@pytest.mark.parametrize("partitions", [3, 6, 9])
@on_virtual_time
async def test_a_creation_that_was_interrupted_spreads_evenly(partitions):
    world = await running(3)
    place = Placing.place

    async def without_p2(placing, wanted, mode):
        if wanted == "p2":
            await world.sleep(1)
            raise Refused(Refusal(kind=ErrorCode.LATER, message="p2 has no leader"))
        return await place(placing, wanted, mode)

    with patch.object(Placing, "place", without_p2), pytest.raises(Refused):
        await create(world, "orders", partitions)
    await world.sleep(5)
    await create(world, "orders", partitions)
    assert await logs_of(world, "orders") == dict.fromkeys(["p0", "p1", "p2"], partitions // 3)
    await world.stop()


@on_virtual_time
async def test_a_topic_at_the_first_start_waits_for_all_chosen_logs():
    world = World(replace(DEFAULTS, pchannels=3, expected_nodes=1))
    make_log, has_leader = world.make_log, asyncio.Event()

    async def slowly(name):
        if name.endswith("p2"):
            await world.sleep(20)
            has_leader.set()
            await world.sleep(1)
        return await make_log(name)

    world.make_log = slowly
    await world.node("n0")
    await world.coordinator()
    await has_leader.wait()
    with suppress(Refused):
        await create(world, "orders", 3)
    await world.sleep(10)
    await create(world, "orders", 3)
    assert len(await logs_of(world, "orders")) == 3
    await world.stop()


@on_virtual_time
async def test_a_chosen_number_stays():
    world = await running(4, pchannels=2)
    await create(world, "orders", 8)
    assert len(await world.pchannels()) == 2
    await world.stop()


@on_virtual_time
async def test_new_channels_leave_spare_logs_idle_until_there_are_processes_for_them():
    world = await running(1, stored=4, first_pchannels=1)
    await create(world, "a", 12)
    await create(world, "a-single")
    assert await logs_of(world, "a") == {"p0": 13}
    await join(world, "n1")
    await create(world, "b", 12)
    assert len(await logs_of(world, "b")) == 2
    assert await partitions_by_node(world, "b") == {"n0": 6, "n1": 6}
    await world.stop()


@on_virtual_time
async def test_logs_that_an_operator_has_added_stay_in_use():
    world = await running(1, first_pchannels=1)
    await world.ask(AddPchannels(count=3))
    await world.kill_coordinator("c1")
    await world.coordinator()
    await join(world)
    await create(world, "a", 8)
    assert list((await logs_of(world, "a")).values()) == [2] * 4
    await world.stop()


@on_virtual_time
async def test_spare_logs_take_what_does_not_fit():
    world = await running(1, stored=4, first_pchannels=1, vchannels_per_pchannel=4)
    await create(world, "a", 3)
    await create(world, "b", 6)
    assert len(await logs_of(world, "")) == 3
    await world.stop()


@on_virtual_time
async def test_a_mode_gets_a_log_for_each_channel_up_to_one_for_each_process():
    world = await running(3)
    quorum = (("kafka.woodpecker.mode", "quorum"),)
    await create(world, "a", attributes=quorum)
    assert len(await world.pchannels()) == 3 + 1
    await create(world, "b", 9, attributes=quorum)
    assert await logs_of(world, "b") == {"p20000": 3, "p20001": 3, "p20002": 3}
    await join(world, "n3")
    await create(world, "c", 4)
    assert sorted(await logs_of(world, "c")) == ["p0", "p1", "p2", "p3"]
    await world.stop()


@on_virtual_time
async def test_a_log_is_added_when_all_have_as_many_channels_as_they_may():
    world = await running(1, first_pchannels=1, vchannels_per_pchannel=4)
    for number in range(9):
        await create(world, f"c{number}")
    assert len(await world.pchannels()) == 3
    await world.stop()
