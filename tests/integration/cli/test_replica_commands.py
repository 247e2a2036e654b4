"""``woodpecker replica``, and what other commands say of replicas, on a running service."""

import asyncio

import pytest
from tests.integration.console.replicas_kit import BEHIND, with_replicas
from tests.integration.streaming_kit import up
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

from woodpecker.cli.common import confirming
from woodpecker.cli.main import app

INVALID, NOT_FOUND = 3, 4


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    found = up(directory := tmp_path_factory.mktemp("replicas"))
    try:
        asyncio.run(found.start())
        yield found.address, Cli(str(directory / "store"))
    finally:
        found.cleanup()


def rows_of(output):
    return [line.split() for line in output.decode().splitlines() if line.startswith("rows")]


def answering(cli, answer, line):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(confirming, "can_ask", lambda: True)
        return CliRunner().invoke(app, ["--store", cli.store, *line.split()], input=f"{answer}\n")


def test_an_operator_sees_nodes_and_snapshots_and_deletes_a_replica(service):
    address, cli = service
    with with_replicas(address, "rows"):
        listed = cli.json("replica", "list")
        assert [(one["name"], one["partition"]) for one in listed] == [
            ("broken", None), ("search", None), ("shard", 1),
        ]  # fmt: skip
        broken, search, _ = rows_of(cli.ok("replica", "list", "rows"))
        assert broken[:6] == ["rows", "broken", "stuck", "1", str(BEHIND), "2"]
        assert search[:6] == ["rows", "search", "running", "1", "0", "2"]

        found = cli.json("replica", "describe", "rows", "broken")
        assert [(one["number"], one["size"]) for one in found["snapshots"]] == [(2, 100), (1, 100)]
        assert [(one["state"], one["lag_messages"]) for one in found["nodes"]] == [
            ("failed", BEHIND)
        ]
        described, status = cli.ok("replica", "describe", "rows", "broken"), cli.ok("status")
        assert described.count(b"100 B") == 2 and found["nodes"][0]["name"].encode() in described
        assert b"woodpecker replica describe rows broken" in status and b"search" not in status
        for output in (described, status):
            (line,) = [line for line in output.decode().splitlines() if "poison" in line]
            assert line.isprintable() and "next line" in line

        assert "--partition 1" in cli.fails(NOT_FOUND, "replica", "describe", "rows", "shard")
        assert (
            cli.json("replica", "describe", "rows", "shard", "--partition", "1")["partition"] == 1
        )
        assert "replica list" in cli.fails(NOT_FOUND, "replica", "describe", "rows", "absent")
        assert b"search: 1 running node, 2 snapshots" in cli.ok("channel", "describe", "rows")
        assert len(cli.json("channel", "describe", "rows")["replicas"]) == 3
        assert "force" in cli.fails(INVALID, "replica", "delete", "rows", "search", "--yes")

    refused = cli("replica", "delete", "rows", "search")
    assert refused.exit_code == INVALID and "--yes" in refused.stderr
    declined = answering(cli, "n", "replica delete rows search")
    assert declined.exit_code and "This deletes 2 snapshots" in declined.stderr
    declined = answering(cli, "n", "channel delete rows")
    assert declined.exit_code and "replica search: 0 running nodes, 2 snapshots" in declined.stderr
    assert len(cli.json("replica", "list", "rows")) == 3

    assert answering(cli, "y", "replica delete rows search").exit_code == 0
    deleted = cli.json("replica", "delete", "rows", "shard", "--partition", "1", "--yes")
    assert deleted["deleted"] and deleted["snapshots"] == 2
    assert [one["name"] for one in cli.json("replica", "list")] == ["broken"]
    cli.fails(NOT_FOUND, "replica", "delete", "rows", "search", "--yes")
    assert (
        cli.json("replica", "delete", "rows", "search", "--missing-ok", "--yes")["snapshots"] == 0
    )
    cli.ok("channel", "delete", "rows", "--yes")
    assert cli.json("replica", "list") == []
