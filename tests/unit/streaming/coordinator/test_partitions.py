"""Partitions: made before anybody is told of them, and deleted with their topic."""

from dataclasses import replace

import pytest
from tests.unit.streaming.coordinator.kit import World

from woodpecker.errors import Unavailable
from woodpecker.streaming.codec.records import COUNTERS, PCHANNELS, VCHANNELS
from woodpecker.streaming.coordinator.partitions import Partitions
from woodpecker.streaming.core.records import Life
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.requests import (
    AppendControl,
    ChangeChannel,
    Channel,
    CreateChannel,
    DeleteChannel,
    ListChannels,
    Locate,
)
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


async def running() -> World:
    world = World(replace(DEFAULTS, pchannels=3, expected_nodes=1))
    await world.coordinator()
    await world.node("n1")
    await world.until(world.all_assigned)
    return world


async def listed(world: World, *, parts: bool = True) -> dict[str, Channel]:
    found = await world.ask(ListChannels(parts=parts))
    return {channel.name: channel for channel in found.channels}


@on_virtual_time
async def test_partitions_lie_in_different_logs_and_go_with_their_topic() -> None:
    world = await running()
    made = await world.ask(CreateChannel(name="a", request="r", partitions=3, retention_age_s=60))
    assert made.partitions == 3
    found = await listed(world)
    assert sorted(found) == ["a", "a:1", "a:2"]
    assert len({channel.pchannel for channel in found.values()}) == 3
    assert {channel.retention_age_s for channel in found.values()} == {60}
    assert list(await listed(world, parts=False)) == ["a"]
    with pytest.raises(Refused, match="is a partition of 'a'"):
        await world.ask(DeleteChannel(name="a:1", request="x"))
    await world.ask(DeleteChannel(name="a", request="d"))
    assert await listed(world) == {}
    await world.stop()


@on_virtual_time
async def test_a_topic_grows_and_never_takes_a_channel_over() -> None:
    world = await running()
    await world.ask(CreateChannel(name="a", request="r"))
    await world.ask(CreateChannel(name="a:3", request="other"))
    grown = await world.ask(ChangeChannel(name="a", partitions=3))
    assert (grown.partitions, sorted(await listed(world))) == (3, ["a", "a:1", "a:2", "a:3"])
    for change in (
        ChangeChannel(name="a", partitions=4),
        ChangeChannel(name="a", partitions=2),
        ChangeChannel(name="b", partitions=2),
    ):
        with pytest.raises(Refused) as refused:
            await world.ask(change)
        assert refused.value.refusal.kind in (
            ErrorCode.EXISTS,
            ErrorCode.INVALID,
            ErrorCode.NOT_FOUND,
        )
    with pytest.raises(Refused) as refused:
        await world.ask(CreateChannel(name="a", request="r2", partitions=4))
    assert refused.value.refusal.kind is ErrorCode.EXISTS
    assert (await world.ask(Locate(names=["a"]))).channels == [grown]
    await world.stop()


@on_virtual_time
async def test_settings_change_in_all_partitions() -> None:
    world = await running()
    attributes = (("team", "a"), ("x", "1"))
    await world.ask(CreateChannel(name="a", request="r", partitions=2, attributes=attributes))
    change = ChangeChannel(name="a", retention_age_s=5, attributes=(("team", "b"),), without=("x",))
    changed = await world.ask(change)
    assert (changed.retention_age_s, changed.attributes) == (5, (("team", "b"),))
    assert {channel.retention_age_s for channel in (await listed(world)).values()} == {5}
    kept = [one for written in world.log.controls.values() for one in written]
    assert [one.retention_age_s for one in kept if one.kind == "vc-keep"] == [5, 5]
    forever = await world.ask(ChangeChannel(name="a", retention_age_s=0))
    assert forever.retention_age_s is None
    await world.stop()


@on_virtual_time
async def test_the_leader_epoch_of_a_name_never_falls() -> None:
    world = await running()
    told = []
    for turn in range(6):
        place = f"p{turn % 3}"
        made = await world.ask(CreateChannel(name="a", request=f"r{turn}", pchannel=place))
        record = (await world.records.load(PCHANNELS.key(place))).record
        assert record is not None
        told.append(made.epoch + record.term)
        await world.ask(DeleteChannel(name="a", request=f"d{turn}"))
    assert told == sorted(set(told))
    await world.stop()


@on_virtual_time
async def test_a_channel_with_logs_of_its_own_shares_them_with_nobody() -> None:
    world = await running()
    own = await world.ask(CreateChannel(name="big", request="r", partitions=3, own_log=True))
    assert own.own_log
    for number in range(8):
        await world.ask(CreateChannel(name=f"c{number}", request=f"r{number}", partitions=2))
    found = await listed(world)
    places = {one.pchannel for name, one in found.items() if name.startswith("big")}
    assert len(places) == 3
    assert places.isdisjoint(
        one.pchannel for name, one in found.items() if not name.startswith("big")
    )
    await world.ask(ChangeChannel(name="big", partitions=4))
    assert len(await world.pchannels()) == 3 + 4
    await world.ask(DeleteChannel(name="big", request="d"))
    await world.ask(CreateChannel(name="next", request="n", partitions=4, own_log=True))
    assert len(await world.pchannels()) == 3 + 4, "those that are empty are used again"
    await world.stop()


@pytest.mark.parametrize(("failing", "partitions"), [("", 1), ("big", 1), ("big:1", 2)])
@on_virtual_time
async def test_a_creation_that_fails_leaves_its_own_logs_free(failing, partitions, monkeypatch):
    world = await running()
    change = StreamRecords.change

    async def failing_change(records, key, decide, **more):
        is_vcid_block = key == COUNTERS and "_more_vcids" in repr(decide)
        if key == VCHANNELS.key(failing) if failing else is_vcid_block:
            raise Unavailable("the store does not answer")
        return await change(records, key, decide, **more)

    request = CreateChannel(name="big", request="r", partitions=partitions, own_log=True)
    with monkeypatch.context() as patch:
        patch.setattr(StreamRecords, "change", failing_change)
        for _ in range(3):
            with pytest.raises(Refused):
                await world.ask(request)
    await world.ask(request)
    assert len(await world.pchannels()) == 3 + partitions
    await world.stop()


@pytest.mark.parametrize("failing", ["t:2", "t:3"])
@on_virtual_time
async def test_what_an_interrupted_growth_has_made_is_deleted_with_its_topic(failing, monkeypatch):
    world = await running()
    await world.ask(CreateChannel(name="t", request="r", partitions=2))
    change = StreamRecords.change

    async def failing_change(records, key, decide, **more):
        if key == VCHANNELS.key(failing):
            raise Unavailable("the store does not answer")
        return await change(records, key, decide, **more)

    monkeypatch.setattr(StreamRecords, "change", failing_change)
    with pytest.raises(Refused):
        await world.ask(ChangeChannel(name="t", partitions=6))
    await world.ask(DeleteChannel(name="t", request="d"))
    assert await listed(world) == {}
    await world.stop()


@on_virtual_time
async def test_a_channel_with_the_longest_name_can_be_deleted():
    world = await running()
    await world.ask(CreateChannel(name="n" * 200, request="r"))
    await world.ask(DeleteChannel(name="n" * 200, request="d"))
    assert await listed(world) == {}
    await world.stop()


@on_virtual_time
async def test_a_topic_left_half_made_is_finished() -> None:
    world = await running()
    node = world.nodes["n1"]
    seen = 0

    def fail(request: object) -> None:
        nonlocal seen
        if isinstance(request, AppendControl) and request.kind == "vc-create":
            seen += 1
            if seen == 2:
                world.hold("n1")

    node.before = fail
    task = world.runtime.spawn(
        world.ask(CreateChannel(name="a", request="r", partitions=3)), "create"
    )
    await world.sleep(1)
    assert "a" not in await listed(world)
    world.release("n1")

    async def is_whole() -> bool:
        record = (await world.records.load(VCHANNELS.key("a"))).record
        return record is not None and record.state is Life.ACTIVE

    await world.until(is_whole)
    assert sorted(await listed(world)) == ["a", "a:1", "a:2"]
    task.cancel()
    await world.stop()


@on_virtual_time
async def test_who_asks_again_waits_for_the_same_work() -> None:
    world = await running()
    asked = 0

    def count(request: object) -> None:
        nonlocal asked
        asked += isinstance(request, AppendControl) and request.kind == "vc-create"

    for node in world.nodes.values():
        node.before = count
    request = CreateChannel(name="a", request="r", partitions=40)
    impatient = world.runtime.spawn(world.ask(request), "create")
    again = [world.runtime.spawn(world.ask(request), "create") for _ in range(2)]
    await world.runtime.sleep_ms(1)
    impatient.cancel()
    assert [(await one).partitions for one in again] == [40, 40]
    assert asked < 40 + len(again) + 2, "each partition is made once"
    await world.stop()


@on_virtual_time
async def test_a_request_that_outlives_its_coordinator_begins_no_growth(monkeypatch):
    world = await running()
    await world.ask(CreateChannel(name="a", request="r"))
    spawn, begun = world.runtime.spawn, []

    async def stop_meanwhile(*_):
        await world.coordinators["c1"].stop()

    monkeypatch.setattr(Partitions, "check", stop_meanwhile)
    monkeypatch.setattr(
        world.runtime, "spawn", lambda work, name: begun.append(name) or spawn(work, name)
    )
    with pytest.raises(Refused) as refused:
        await world.ask(ChangeChannel(name="a", partitions=3))
    assert "partitions of a" not in begun
    assert refused.value.refusal.kind is ErrorCode.UNKNOWN
    await world.stop()
