"""``quota set`` changes only the limits that it is given, and explains what it refuses."""

import pytest


@pytest.fixture(autouse=True)
def _store(cli):
    cli.ok("log", "create", "x")


def test_the_limits_that_are_not_given_stay(cli):
    limits = "--consumers 2 --channels 3 --rate 1KiB/s --read-rate 3KiB/s --kept 4KiB --modes none"
    cli.ok("quota", "set", "q", *limits.split())
    [before] = cli.json("quota", "list")
    done = cli("quota", "set", "q", "--rate", "2KiB/s")
    assert (done.exit_code, done.stderr) == (0, "")
    assert done.stdout == (
        "the quota of q is 2.0 KiB/s, 3.0 KiB/s read, 4.0 KiB kept, 3 channels, 2 consumers, "
        "modes none\n"
    )
    assert "quota remove" in cli.fails(3, "quota", "set", "q")
    assert cli.json("quota", "list") == [before | {"bytes_s": 2048}]


@pytest.mark.parametrize("flag", ["--rate", "--read-rate", "--kept", "--channels", "--consumers"])
def test_a_single_limit_is_removed(cli, flag):
    cli.ok("quota", "set", "q", "--modes", "none")
    before = cli.json("quota", "list")
    cli.ok("quota", "set", "q", flag, "5000")
    assert cli.json("quota", "list") != before
    for wrong in ("0", "many", "9" * 30):
        assert flag in cli.fails(3, "quota", "set", "q", flag, wrong)
    cli.ok("quota", "set", "q", flag, "unlimited")
    assert cli.json("quota", "list") == before


def test_a_rate_for_reading_is_set_listed_and_removed(cli):
    done = cli("quota", "set", "q", "--read-rate", "2KiB/s")
    assert (done.stdout, done.stderr) == ("the quota of q is 2.0 KiB/s read\n", "")
    assert cli.json("quota", "list")[0]["read_bytes_s"] == 2048
    cli.ok("quota", "set", "q", "--read-rate", "unlimited")
    assert cli.json("quota", "list") == []


def test_modes_are_set_listed_and_removed(cli):
    for given, stored in ("file, Object", ["object", "file"]), ("none", []):
        cli.ok("quota", "set", "q", "--modes", given)
        assert cli.json("quota", "list")[0]["modes"] == stored
    for wrong in ("", "fast", "none,file", "file,"):
        assert "--modes" in cli.fails(3, "quota", "set", "q", "--modes", wrong)
    cli.ok("quota", "set", "q", "--rate", "1KiB/s", "--modes", "all")
    assert cli.json("quota", "list")[0]["modes"] is None


def test_removing_a_quota_needs_no_warning(cli):
    cli.ok("quota", "set", "q", "--consumers", "2")
    cli.ok("quota", "remove", "q")
    assert "quota list" in cli.fails(4, "quota", "remove", "q")


def test_a_new_quota_without_limits_asks_for_one(cli):
    assert "--rate, --kept, --channels, --consumers or --modes" in cli.fails(
        3, "quota", "set", "w*"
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
