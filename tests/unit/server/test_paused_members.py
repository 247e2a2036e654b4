"""Whole members on virtual time, one of which stands still for five minutes."""

import asyncio
from dataclasses import replace

import pytest
from tests.unit.kafka.service_kit import Wire

from woodpecker.bench.company.cluster import SimulatedCluster
from woodpecker.bench.distant.distance import Distance
from woodpecker.bench.distant.model import ModelBucket
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.requests import DescribeCluster, Drain
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.sim.loop import simulated_loop

pytestmark = pytest.mark.deep


async def pause_and_wake(name, has_namesake):
    cluster = SimulatedCluster(ModelBucket(Distance()), replace(DEFAULTS, pchannels=2))
    for each in ("first", "second"):
        await cluster.start(each)
    await asyncio.sleep(20)
    paused = cluster.members[name]
    (other,) = (one for one in cluster.members.values() if one is not paused)
    assert paused.logs and paused.is_coordinator == (name == "first")
    ask = other.member.coordinator.assign
    paused.process.stop()
    await asyncio.sleep(300)
    assert [one.node for one in (await ask(DescribeCluster())).nodes] == [other.name]
    if has_namesake:
        await cluster.start(name)
    paused.process.wake()
    await asyncio.sleep(20)
    assert paused.member.node.lost.is_set() == has_namesake
    for one in cluster.members.values():
        told = await Wire(one.kafka.connect(""), "test").ask(MetadataRequest(topics=[]))
        assert {b.node_id: b.host for b in told.brokers} == {1: "first", 2: "second"}
    await ask(Drain(node=other.name))
    await asyncio.sleep(20)
    assert len(cluster.members[name].logs) == 2


@pytest.mark.parametrize(
    ("name", "has_namesake"), [("first", False), ("second", False), ("second", True)]
)
def test_it_serves_again_unless_a_namesake_has_started(name, has_namesake):
    with simulated_loop() as loop:
        loop.run_until_complete(pause_and_wake(name, has_namesake))
        assert not loop.complaints
