"""Logs stay in their zones, and the partitions of a topic are spread over the zones."""

from dataclasses import replace

import pytest
from tests.unit.streaming.coordinator.kit import World, owner_of
from tests.unit.streaming.coordinator.test_growing import create, partitions_by_node
from tests.unit.streaming.core.test_rebalancing import logs_of

from woodpecker.streaming.core.cluster.rebalancing import plan
from woodpecker.streaming.requests import Move, SetPolicy
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time

NODES = [f"n{number}-in-{zone}" for number, zone in enumerate("aabbcc")]


async def six_nodes(pchannels):
    world = World(replace(DEFAULTS, pchannels=pchannels, expected_nodes=6))
    await world.coordinator()
    nodes = [await world.node(name) for name in NODES]
    await world.until(world.all_assigned)
    return world, nodes


async def zones_of_logs(world):
    return {name: owner_of(one).node[-1] for name, one in (await world.pchannels()).items()}


@on_virtual_time
async def test_logs_start_in_different_zones_and_stay_there_when_a_node_dies():
    world, nodes = await six_nodes(9)
    before = await zones_of_logs(world)
    assert sorted(before.values()) == list("aaabbbccc")
    await world.ask(SetPolicy(balance=False))
    await nodes[4].kill()
    await world.sleep(20)
    assert len(nodes[5].serving) == 3
    assert await zones_of_logs(world) == before
    await world.stop()


@on_virtual_time
async def test_a_log_leaves_a_zone_in_which_it_cannot_be_opened():
    world, nodes = await six_nodes(1)
    for node in nodes[:2]:
        node.fails = lambda *_: "the bucket is unreachable"
    await world.ask(Move(pchannel="p0"))
    await world.sleep(10)
    assert any(node.serving for node in nodes[2:])
    await world.stop()


@on_virtual_time
async def test_a_small_topic_has_a_partition_in_every_zone():
    world, _ = await six_nodes(6)
    await world.ask(SetPolicy(balance=False))
    for number, node in enumerate(NODES):
        await world.ask(Move(pchannel=f"p{number}", node=node))
    await world.sleep(5)
    for topic in ("first", "second"):
        await create(world, topic, 3)
        assert sorted(node[-1] for node in await partitions_by_node(world, topic)) == list("abc")
    await world.stop()


@pytest.mark.parametrize("partitions", [0, 1])
def test_load_is_evened_out_within_a_zone_before_it_crosses_zones(partitions):
    logs = logs_of(*((node, partitions) for node in ("a1", "a1", "a2", "b1", "b1")))
    zones = {node: node[0] for node in ("a1", "a2", "b1", "b2")}
    assert [(one.source, one.target) for one in plan(logs, list(zones), zones)] == [("b1", "b2")]
    assert [one.target for one in plan(logs, list(zones), zones | {"b2": "c"})] == ["b2"]
