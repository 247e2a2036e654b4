"""The command of 0.2.0 drains a member's journal only once the member is called safe to stop."""

from dataclasses import replace

import pytest
from tests.unit.streaming.coordinator.kit import World

from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.streaming.codec.records import FEATURES
from woodpecker.streaming.coordinator.service import Coordinator
from woodpecker.streaming.core.cluster.draining import with_journals
from woodpecker.streaming.core.records import Features
from woodpecker.streaming.ports import CONNECTION
from woodpecker.streaming.requests import DescribeCluster, Drain
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize(
    ("level", "state", "continues"),
    [(6, NodeState.ACTIVE, True), (6, NodeState.DRAINING, False), (7, NodeState.ACTIVE, False)],
)
@on_virtual_time
async def test_the_older_command_reaches_the_journal(monkeypatch, level, state, continues):
    async def journals():
        return [NodeRecord(node="n1", boot=1, token="", incarnation="", address="", state=state)]

    monkeypatch.setitem(Coordinator.__init__.__kwdefaults__, "journals", journals)
    world = World(replace(DEFAULTS, pchannels=2, expected_nodes=2))
    await world.records.put(FEATURES, Features(level=6), expect=None)
    await world.coordinator()
    for name in ("n1", "n2"):
        await world.node(name)
    await world.until(world.all_assigned)
    assert not (await world.ask(Drain(node="n1"))).safe_to_terminate
    await world.sleep(10)
    await world.records.change(FEATURES, lambda _: Features(level=level))
    told = await world.ask(DescribeCluster())
    assert [one.safe_to_terminate for one in told.nodes] == [continues, False]
    # Today's commands are not misled, even without access to the journals' records.
    assert not with_journals(told, []).nodes[0].safe_to_terminate
    await world.stop()


@on_virtual_time
async def test_at_the_highest_level_only_the_caller_that_waits_gets_the_older_answer(monkeypatch):
    found = [NodeRecord(node="n1", boot=1, token="", incarnation="", address="")]

    async def journals():
        return found

    async def is_safe_for(connection):
        CONNECTION.set(connection)
        return (await world.node_info("n1")).safe_to_terminate

    monkeypatch.setitem(Coordinator.__init__.__kwdefaults__, "journals", journals)
    world = World(replace(DEFAULTS, pchannels=2, expected_nodes=2))
    await world.coordinator()
    for name in ("n1", "n2"):
        await world.node(name)
    await world.until(world.all_assigned)
    for connection in ("ended", "command"):
        CONNECTION.set(connection)
        await world.ask(Drain(node="n1"))
    for _ in range(2):
        await world.sleep(16)
        assert await is_safe_for("command")
        assert not await is_safe_for("monitor")
    assert not await is_safe_for("ended")
    found[0] = replace(found[0], state=NodeState.DRAINING)
    assert not await is_safe_for("command")
    await world.stop()
