"""Times and places as hands type them."""

import time
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli

from woodpecker.app.positions import start_of
from woodpecker.app.times import moment_of
from woodpecker.errors import InvalidRequest

NOW = datetime.fromisoformat("2026-12-18T12:00:00+00:00")


@pytest.fixture
def berlin(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "ago"),
    [
        ("-5m", timedelta(minutes=5)),
        ("5m", timedelta(minutes=5)),
        ("1h30m", timedelta(minutes=90)),
        ("1.5h", timedelta(minutes=90)),
        ("2d", timedelta(days=2)),
        ("1w", timedelta(days=7)),
        ("250ms", timedelta(milliseconds=250)),
    ],
)
def test_a_span_is_so_long_ago(text: str, ago: timedelta) -> None:
    assert moment_of(text, NOW) == NOW - ago


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("2026-12-18", "2026-12-17T23:00:00Z"),
        ("2026-12-18T10:00", "2026-12-18T09:00:00Z"),
        ("2026-07-18 10:00:30", "2026-07-18T08:00:30Z"),
    ],
)
def test_without_a_zone_it_is_local_time_and_said(
    berlin: None, capsys: pytest.CaptureFixture[str], text: str, moment: str
) -> None:
    assert moment_of(text) == datetime.fromisoformat(moment)
    assert "is read as local time: 2026" in capsys.readouterr().err


def test_with_a_zone_nothing_is_said(capsys: pytest.CaptureFixture[str]) -> None:
    assert moment_of("2026-12-18T10:00+01:00") == datetime.fromisoformat("2026-12-18T09:00:00Z")
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    "text", ["yesterday", "", "-", "5x", "9" * 5000, "9" * 12 + "w", "12-18", "5.9999999999999999"]
)
def test_what_is_no_time(text: str) -> None:
    assert moment_of(text, NOW) is None
    if text != "9" * 12 + "w":
        with pytest.raises(InvalidRequest, match="or a time as 2026-01-31T12:00:00Z"):
            start_of(text)


@pytest.mark.parametrize(
    "text", ["2026-12-20+01:00", "2026-12-20-05:00", "20261220+0100", "2026-W51-7+01:00"]
)
def test_the_zone_of_a_date_is_not_taken_for_a_time_of_day(text: str) -> None:
    with pytest.raises(InvalidRequest, match="or a time as 2026-01-31T12:00:00Z"):
        start_of(text)


def test_places_in_a_log(cli: Cli, tmp_path: Path) -> None:
    cli.ok("log", "create", "x")
    cli.append("x", b"0\n1\n2\n", tmp_path)
    assert cli.ok("read", "x", "--from", "-5m") == b"0\n1\n2\n"
    assert cli.ok("read", "x", "--from", "1h", "--to", "30m") == b""
    assert cli.ok("read", "x", "--to", "latest") == b"0\n1\n2\n"
    assert "only --from counts from the end" in cli.fails(3, "read", "x", "--to", "-1")
    assert "use a seq" in cli.fails(3, "read", "x", "--from", "9" * 5000)
    assert cli.json("log", "trim", "x", "--before", "1h", "--yes")["trim_point"] == 0
    assert cli.json("log", "trim", "x", "--before", "-1", "--yes")["trim_point"] == 2
    assert cli.json("log", "trim", "x", "--before", "latest", "--yes")["trim_point"] == 3
