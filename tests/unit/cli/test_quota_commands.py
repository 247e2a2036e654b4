"""``quota set`` says when it does something that the user may not expect."""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _store(cli):
    cli.ok("log", "create", "x")


def test_the_limits_that_are_removed_are_named(cli):
    cli.ok("quota", "set", "q", "--consumers", "2", "--channels", "3", "--rate", "1KiB/s")
    done = cli("quota", "set", "q", "--rate", "2KiB/s")
    assert (done.exit_code, done.stdout) == (0, "the quota of q is 2.0 KiB/s\n")
    assert "not given again are removed: 3 channels, 2 consumers\n" in done.stderr
    assert cli.json("quota", "list")[0]["consumers"] is None

    cli.ok("quota", "set", "q", "--rate", "3KiB/s", "--kept", "1KiB")
    assert "removed: 3.0 KiB/s, 1.0 KiB kept\n" in cli("quota", "set", "q").stderr
    assert cli.json("quota", "list") == []


def test_a_rate_for_reading_is_set_listed_and_removed(cli):
    done = cli("quota", "set", "q", "--read-rate", "2KiB/s")
    assert (done.stdout, done.stderr) == ("the quota of q is 2.0 KiB/s read\n", "")
    assert cli.json("quota", "list")[0]["read_bytes_s"] == 2048
    assert "removed: 2.0 KiB/s read\n" in cli("quota", "set", "q", "--rate", "1KiB/s").stderr
    assert cli.json("quota", "list")[0]["read_bytes_s"] is None


def test_modes_are_set_listed_and_removed(cli):
    for given, stored in ("file, Object", ["object", "file"]), ("none", []):
        cli.ok("quota", "set", "q", "--modes", given)
        assert cli.json("quota", "list")[0]["modes"] == stored
    for wrong in ("", "fast", "none,file", "file,"):
        assert "--modes" in cli.fails(3, "quota", "set", "q", "--modes", wrong)
    assert "removed: modes none\n" in cli("quota", "set", "q", "--rate", "1KiB/s").stderr
    assert cli.json("quota", "list")[0]["modes"] is None


def test_removing_a_quota_needs_no_warning(cli):
    cli.ok("quota", "set", "q", "--consumers", "2")
    cli.ok("quota", "remove", "q")
    assert "quota list" in cli.fails(4, "quota", "remove", "q")


def test_a_new_quota_without_limits_asks_for_one(cli):
    assert "--rate, --kept, --channels, --consumers or --modes" in cli.fails(
        4, "quota", "set", "w*"
    )


@pytest.mark.parametrize("line", ["quota set q --kept", "plan --rate 1MB/s --entry"])
def test_a_rate_in_place_of_a_size_is_pointed_out(cli, line):
    done = cli(*line.split(), "5kB/s")
    assert done.exit_code == 0
    assert f"{line.split()[-1]} takes a size, not a rate: '5kB/s' is read as 5kB" in done.stderr


@pytest.mark.parametrize("flag", ["--rate", "--read-rate", "--kept"])
def test_an_unknown_unit_is_named(cli, flag):
    assert "the unit 'Mb' is not" in cli.fails(3, "quota", "set", "q", flag, "5Mb/s")
    assert "the unit 'MB/h' is not" in cli.fails(3, "quota", "set", "q", flag, "5 MB/h")
    for text in ("0MB", "-5MB", "1,5MB", "fast"):
        assert "a size above 0" in cli.fails(3, "quota", "set", "q", flag, text)
