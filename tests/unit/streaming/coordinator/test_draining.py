"""A member is safe to stop only once its journal is drained too."""

from dataclasses import replace

import pytest
from tests.unit.streaming.coordinator.kit import World

from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.streaming.coordinator.service import Coordinator
from woodpecker.streaming.ports import CONNECTION
from woodpecker.streaming.requests import DescribeCluster, Drain
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize("state", [NodeState.ACTIVE, NodeState.DRAINING, NodeState.DRAINED])
@on_virtual_time
async def test_even_the_caller_of_the_drain_waits_for_the_journal(monkeypatch, state):
    async def journals():
        return [NodeRecord(node="n1", boot=1, token="", incarnation="", address="", state=state)]

    monkeypatch.setitem(Coordinator.__init__.__kwdefaults__, "journals", journals)
    world = World(replace(DEFAULTS, pchannels=2, expected_nodes=2))
    CONNECTION.set("command")
    await world.coordinator()
    for name in ("n1", "n2"):
        await world.node(name)
    await world.until(world.all_assigned)
    assert not (await world.ask(Drain(node="n1"))).safe_to_terminate
    await world.sleep(10)
    told = await world.ask(DescribeCluster())
    assert [one.safe_to_terminate for one in told.nodes] == [state is NodeState.DRAINED, False]
    assert told.nodes[0].streaming_is_drained
    await world.stop()
