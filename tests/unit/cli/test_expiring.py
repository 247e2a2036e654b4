"""No command makes entries expire unasked, and none accepts a log that keeps too little."""

import pytest


@pytest.mark.parametrize(
    "command", ["channel create x", "channel alter x", "log create x", "log alter x"]
)
def test_a_short_age_needs_its_unit(cli, command):
    done = cli(*command.split(), "--retention-age-s", "7")
    assert (done.exit_code, "7d" in done.stderr) == (2, True)


def test_a_log_loses_no_entry_unasked(cli, tmp_path):
    cli.ok("log", "create", "x")
    old = b'{"payload": "old", "timestamp_us": 1700000000000000}\n'
    cli.append("x", old * 2, tmp_path, "--format", "jsonl")
    cli.ok("append", "x", "--entry", "new")
    assert "--yes to remove 2 entries" in cli.fails(
        3, "log", "alter", "x", "--retention-age-s", "1d"
    )
    assert "--yes" in cli.fails(3, "log", "alter", "x", "--retention-bytes", "1")
    assert cli.json("log", "describe", "x")["options"]["retention_age_s"] is None
    cli.ok("log", "alter", "x", "--retention-bytes", "1GB")
    cli.ok("log", "alter", "x", "--retention-age-s", "1d", "--yes")
    cli.ok("log", "alter", "x", "--retention-age-s", "2d")


def test_an_existing_log_must_keep_what_its_creation_asks_for(cli):
    create = ("log", "create", "x", "--exist-ok")
    cli.ok(*create, "--retention-age-s", "1d")
    for asked in ("--retention-age-s=2d", "--retention-age-s=none", "--retention-bytes=1GB"):
        assert "retention_age_s=86400" in cli.fails(5, *create, asked)
    assert [cli(*create, *flags).exit_code for flags in ((), ("--retention-age-s=2h",))] == [0, 0]
