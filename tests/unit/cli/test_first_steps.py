"""Commands agree with each other in their names, ranges and findings."""

from tests.unit.cli.kit import Cli

import woodpecker as wp


def served_once(store):
    with (
        wp.blocking.connect(str(store)) as client,
        wp.blocking.streaming.Standalone(client) as service,
        service.connect() as streaming,
    ):
        streaming.create_channel("orders")
    return Cli(str(store))


def test_the_short_name_of_a_service_log_leads_to_its_full_name(tmp_path):
    cli = served_once(tmp_path / "store")
    for command in (
        "log describe p0",
        "log verify p0",
        "read p0",
        "segment list p0",
        "cursor show p0 c",
    ):
        assert "'stream.p0'" in cli.fails(4, *command.split()), command
    cli.ok("log", "describe", "stream.p0")
    assert "does not exist" in cli.fails(4, "log", "describe", "p9")


def test_all_commands_name_the_first_and_the_last_seq(tmp_path):
    cli, file = Cli(str(tmp_path / "store")), str(tmp_path / "export")
    cli.ok("log", "create", "x")
    assert b"is intact: empty," in cli.ok("log", "verify", "x")
    for command in (
        ("append", "x", "-e", "a", "-e", "b"),
        ("log", "verify", "x"),
        ("log", "describe", "x"),
        ("export", "x", file),
    ):
        assert b"seq 0 .. 1" in cli.ok(*command), command
