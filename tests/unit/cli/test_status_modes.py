"""What `woodpecker status` says about the mode of a service."""

import asyncio
import json
from dataclasses import replace

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.cluster import mode as mode_command
from woodpecker.log.rules.membership import NodeRecord, NodeState


def test_the_mode_is_shown_while_no_segment_is_open(tmp_path):
    """None is open in the first moments after a restart or restore either."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
        client.create_channel("orders").producer() as producer,
    ):
        producer.send(b"paid")
    assert Cli(url).json("status")["modes"] == ["file"]


def test_mode_object_in_a_directory_does_not_promise_a_bucket(tmp_path):
    """The logs of a bucket keep their mode when their backup is restored into a directory."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store, mode="object") as service,
        service.connect() as client,
        client.create_channel("orders").producer() as producer,
    ):
        producer.send(b"paid")
    found = Cli(url).json("status")
    assert found["modes"] == ["object"]
    assert "lost with that disk" in found["promise"]
    assert "bucket" not in found["promise"]


def test_cluster_mode_also_switches_a_log_that_appears_meanwhile(tmp_path, monkeypatch):
    """A split or a new channel can create a log in the old mode while the command runs."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store, mode="object") as service,
        service.connect() as client,
    ):
        client.create_channel("orders")

        async def create_instead_of_rolling(*_):
            await asyncio.to_thread(client.create_channel, "late", own_log=True, exist_ok=True)

        monkeypatch.setattr(mode_command, "_roll", create_instead_of_rolling)
        Cli(url).ok("cluster", "mode", "object")
        log = store.open_log(f"stream.{client.open_channel('late').pchannel}")
        assert log.describe().options.mode == "file"


@pytest.fixture
def mixture(tmp_path):
    """A stopped service in a directory, and its logs that are pinned to object and to file."""
    url = str(tmp_path / "store")
    with wp.blocking.connect(url) as store:
        with wp.blocking.streaming.Standalone(store) as service, service.connect() as client:
            names = [client.create_channel(mode, mode=mode).pchannel for mode in ("object", "file")]
        yield Cli(url), *(store.open_log(f"stream.{name}") for name in names)


@pytest.fixture
def no_rolling(monkeypatch):
    """A stopped service has no open segments, and nobody to ask."""
    monkeypatch.setattr(mode_command, "_roll", lambda *_: asyncio.sleep(0))


def test_pins_that_need_no_journals_keep_or_regain_their_mode(mixture, no_rolling, monkeypatch):
    cli, in_object, _ = mixture
    assert b"mode file in a directory" in cli.ok("cluster", "mode", "object", "--all")
    assert in_object.describe().options.mode == "object"

    in_object.alter(mode="file")
    read = mode_command.stream_nodes.pchannels

    async def with_a_pin_to_quorum(client):
        return [
            replace(one, mode="quorum") if one.mode == "file" else one for one in await read(client)
        ]

    monkeypatch.setattr(mode_command.stream_nodes, "pchannels", with_a_pin_to_quorum)
    assert "needs 3 journals" in cli.fails(3, "cluster", "mode", "pinned")
    assert in_object.describe().options.mode == "object"


def test_a_change_of_mode_is_in_the_audit_trail(mixture, no_rolling):
    cli, in_object, _ = mixture
    cli("user", "add", "ann")
    in_object.alter(mode="file")
    for _ in range(2):
        assert cli("cluster", "mode", "pinned").exit_code == 0
        assert cli.ok("audit").count(b"changed 1 log from mode file to mode object") == 1


def test_cluster_mode_promises_no_more_than_status(mixture, no_rolling):
    """A log that the command leaves alone cannot be written, because it has no journals."""
    cli, _, in_file = mixture
    in_file.alter(mode="quorum")
    said = cli("--output", "json", "cluster", "mode", "object").stdout
    assert json.loads(said)["promise"] == cli.json("status")["promise"]
    assert "Too few journals" in said


@pytest.mark.deep
def test_doctor_names_the_modes_of_a_service_instead_of_recommending_one(mixture):
    cli, _, in_file = mixture
    in_file.alter(mode="quorum")
    found, promise = cli.json("doctor"), cli.json("status")["promise"]
    assert found["advice"] == f"The service uses mode file and object and quorum. {promise}"
    assert found["usable"]


def test_a_drained_journal_does_not_count_for_mode_quorum():
    """It responds, but refuses new segments."""
    states = NodeState.ACTIVE, NodeState.ACTIVE, NodeState.DRAINED
    journals = [
        NodeRecord(node=name, boot=1, token="", incarnation="", address="", state=state)
        for name, state in zip("abc", states, strict=True)
    ]
    cluster = mode_command.Cluster(
        members=(),
        records=(),
        journals=journals,
        answering=frozenset("abc"),
        refusals={},
        pchannels=(),
    )
    with pytest.raises(wp.InvalidRequest, match=r"there are 2.*cancel-drain"):
        mode_command.check_journals(cluster, is_sure=True)
