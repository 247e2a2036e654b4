"""The coordinator treats the workers of a member as a part of it."""

from collections import Counter
from dataclasses import replace

from tests.unit.streaming.coordinator.kit import World, owner_of

from woodpecker.server.findings.attention import needs_of
from woodpecker.streaming.codec.records import NODES
from woodpecker.streaming.metadata.node_session import forget_workers
from woodpecker.streaming.requests import Drain, Move
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


async def running(*nodes, **settings):
    world = World(replace(DEFAULTS, **settings))
    await world.coordinator()
    for name in nodes:
        await world.node(name)
        await world.sleep(4)
    await world.until(world.all_assigned)
    return world


async def owners(world):
    return Counter(owner_of(record).node for record in (await world.pchannels()).values())


@on_virtual_time
async def test_logs_are_assigned_only_when_all_workers_have_started():
    world = await running("a", "a.worker-2", first_pchannels=1, workers=2, expected_nodes=1)
    assert await owners(world) == {"a": 1, "a.worker-2": 1}
    assert {record.term for record in (await world.pchannels()).values()} == {1}
    await world.stop()


@on_virtual_time
async def test_draining_a_member_drains_its_workers():
    world = await running("a", "a.worker-2", "b", pchannels=3, expected_nodes=3)
    assert len(await owners(world)) == 3
    await world.ask(Drain(node="a"))

    async def is_safe():
        return (await world.node_info("a")).safe_to_terminate

    await world.until(is_safe)
    await world.until(world.all_assigned)
    assert await owners(world) == {"b": 3}
    assert [need.text for need in needs_of(await world.state(), [])] == [
        "Member a is drained and can be stopped."
    ]
    await world.ask(Drain(node="a", draining=False))
    await world.sleep(30)
    assert len(await owners(world)) == 3
    await world.stop()


@on_virtual_time
async def test_a_member_is_not_safe_to_stop_while_a_worker_holds_a_log():
    world = await running("a", "a.worker-2", pchannels=1, expected_nodes=2)
    await world.ask(Drain(node="a"))
    await world.sleep(5)
    assert await owners(world) == {"a": 1}
    await world.ask(Drain(node="a", draining=False))
    await world.ask(Move(pchannel="p0", node="a.worker-2"))
    await world.sleep(5)
    info = await world.ask(Drain(node="a"))
    assert not info.pchannels
    assert not info.safe_to_terminate
    assert "p0" in info.waits_for
    await world.stop()


@on_virtual_time
async def test_only_a_members_own_surplus_workers_are_forgotten():
    names = ("a", "a.worker-2", "a.worker-3", "a.worker-x", "ab.worker-3")
    world = await running(*names, pchannels=1)
    await forget_workers(world.records, "a", above=2)
    assert set(names) - set(await world.records.all(NODES)) == {"a.worker-3"}
    await world.stop()


@on_virtual_time
async def test_a_log_that_leaves_a_worker_prefers_another_member():
    world = await running("a", "a.worker-2", "b", pchannels=3, expected_nodes=3)
    (name,) = world.nodes["a"].serving
    await world.ask(Move(pchannel=name, node=""))
    await world.until(lambda: name in world.nodes["b"].serving)
    await world.stop()
