"""`node forget` of streaming nodes: those that live stay, whether they can be reached from here or not."""

import asyncio

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.cli.cluster import stream_nodes
from woodpecker.log.metadata import node_records
from woodpecker.log.rules import membership
from woodpecker.streaming.codec.records import COORDINATOR, KAFKA_BROKERS, NODES
from woodpecker.streaming.core.cluster.node_state import node_state
from woodpecker.streaming.core.records import (
    CoordinatorRecord,
    KafkaBroker,
    KafkaBrokers,
    NodeRecord,
)
from woodpecker.streaming.metadata import node_session
from woodpecker.streaming.metadata.store import StreamRecords

NOWHERE = "127.0.0.1:1"


def _register(store: str, node: str, *, is_up: bool, host: str = "") -> None:
    async def main() -> None:
        async with wp.connect(store) as client:
            records = StreamRecords(client.environment.catalog.store, SystemRuntime())
            record = NodeRecord(node=node, incarnation="a", address=NOWHERE, is_up=is_up, host=host)
            await records.change(NODES.key(node), lambda _: record)

    asyncio.run(main())


@pytest.fixture
def cli(tmp_path) -> Cli:
    return Cli(f"file://{tmp_path / 'store'}")


def test_one_that_has_left_is_forgotten(cli: Cli) -> None:
    _register(cli.store, "s1", is_up=False)
    assert [(node["node"], node["state"]) for node in cli.json("node", "list")] == [("s1", "gone")]
    assert cli.json("node", "forget", "s1") == {"node": "s1", "state": "forgotten"}
    assert cli.json("node", "list") == []
    assert "no node 's1'" in cli.fails(4, "node", "forget", "s1")


def test_one_that_was_killed_goes_by_the_word_of_cluster_status(cli: Cli) -> None:
    _register(cli.store, "s1", is_up=True)
    assert [node["state"] for node in cli.json("node", "list")] == [
        node_state(is_alive=False, draining=False, frozen=False)
    ]
    assert node_state(is_alive=True, draining=False, frozen=False) == "active"


def test_one_drained_role_does_not_make_a_member_safe_to_stop(cli, monkeypatch):
    journal = membership.NodeRecord(
        node="m1", boot=1, token="", incarnation="", address="", state=membership.NodeState.DRAINED
    )
    for method in ("drain", "load"):
        monkeypatch.setattr(node_records.NodeRecords, method, lambda *_: asyncio.sleep(0, journal))
    _register(cli.store, "m1", is_up=True)
    assert b"safe to terminate" in cli.ok("node", "drain", "m1", "--role", "logstore")
    _register(cli.store, "m1", is_up=True, host="machine")
    assert b"before you stop the member" in cli.ok("node", "drain", "m1", "--role", "logstore")


def test_what_was_given_up_is_not_held() -> None:
    """A drained node was shown with all that it had had."""
    states = ("serving", "opening", "closing", "closed", "failed", "idle")
    assert stream_nodes.held([{"state": state} for state in states]) == 3


def test_one_that_only_cannot_be_reached_is_not(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    _register(cli.store, "s1", is_up=True)

    async def beat(self: SystemRuntime, pause_ms: float) -> None:
        async with wp.connect(cli.store) as client:
            records = StreamRecords(client.environment.catalog.store, SystemRuntime())
            again = NodeRecord(node="s1", incarnation="a", address=NOWHERE, beat=1)
            await records.change(NODES.key("s1"), lambda _: again)

    with monkeypatch.context() as patch:
        patch.setattr(SystemRuntime, "sleep_ms", beat)
        assert f"is running at {NOWHERE}" in cli.fails(3, "node", "forget", "s1")
    monkeypatch.setattr(stream_nodes, "SILENCE_MS", 10.0)
    cli.ok("node", "forget", "s1")


@pytest.mark.parametrize("host", ["", "machine/1"])
def test_a_store_that_removes_no_records_forgets_too(cli: Cli, monkeypatch, host: str) -> None:
    """A bucket has no conditional removal."""

    async def cannot(*_, **__) -> bool:
        return False

    monkeypatch.setattr(StreamRecords, "remove", cannot)
    _register(cli.store, "s1", is_up=False, host=host)
    cli.ok("node", "forget", "s1")
    assert cli.json("node", "list") == []
    assert "no node 's1'" in cli.fails(4, "node", "forget", "s1")
    _register(cli.store, "s1", is_up=False, host=host)
    assert [node["node"] for node in cli.json("node", "list")] == ["s1"]


@pytest.mark.parametrize("role", [(), ("--role", "streaming")])
def test_a_script_may_forget_a_member_that_has_vanished_by_itself(cli: Cli, role) -> None:
    async def leave_a_broker_id() -> None:
        async with wp.connect(cli.store) as client:
            records = StreamRecords(client.environment.catalog.store, SystemRuntime())
            brokers = (KafkaBroker(number=1, node="s1", addresses=()),)
            await records.change(
                KAFKA_BROKERS, lambda _: KafkaBrokers(cluster="c", brokers=brokers)
            )

    asyncio.run(leave_a_broker_id())
    assert cli.json("node", "forget", "s1", *role) == {"node": "s1", "state": "forgotten"}
    assert "'s2'" in cli.fails(4, "node", "forget", "s2", *role)


@pytest.mark.parametrize("role", [(), ("--role", "streaming")])
def test_forgetting_a_member_that_may_have_left_no_trace_warns(cli: Cli, role) -> None:
    async def leave_a_coordinator() -> None:
        async with wp.connect(cli.store) as client:
            records = StreamRecords(client.environment.catalog.store, SystemRuntime())
            record = CoordinatorRecord(epoch=1, holder="a" * 32, address=NOWHERE)
            await records.put(COORDINATOR, record, expect=None)

    asyncio.run(leave_a_coordinator())
    done = cli("node", "forget", "s1", *role)
    assert (done.exit_code, done.stdout) == (0, "node s1 is forgotten\n")
    assert "misspelled" in done.stderr
    cli.fails(4, "node", "forget", "s1", "--role", "logstore")


def test_a_member_that_is_forgotten_during_the_command_is_not_called_running(cli: Cli, monkeypatch):
    forget = node_session.forget_node

    async def forget_second(*args) -> None:
        await forget(*args)
        await forget(*args)

    monkeypatch.setattr(node_session, "forget_node", forget_second)
    _register(cli.store, "s1", is_up=False)
    cli.ok("node", "forget", "s1")
