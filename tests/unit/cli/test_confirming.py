"""A destructive command asks first, and changes nothing if it cannot ask."""

import pytest
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

from woodpecker.cli.common import confirming
from woodpecker.cli.main import app

COMMANDS = ["log delete x", "log trim x --before 1", "segment fence x"]


@pytest.fixture
def filled(cli: Cli) -> Cli:
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "-e", "a", "-e", "b")
    return cli


@pytest.mark.parametrize("line", [*COMMANDS, "channel delete x"])
def test_without_a_terminal_it_refuses(filled: Cli, line: str) -> None:
    before = filled.json("log", "describe", "x")
    assert "add --yes" in filled.fails(3, *line.split())
    assert filled.json("log", "describe", "x") == before


@pytest.mark.parametrize("line", COMMANDS)
def test_at_a_terminal_the_answer_decides(
    filled: Cli, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(confirming, "can_ask", lambda: True)
    words, before = (
        ["--store", str(filled.store), *line.split()],
        filled.json("log", "describe", "x"),
    )
    assert CliRunner().invoke(app, words, input="n\n").exit_code
    assert filled.json("log", "describe", "x") == before
    assert CliRunner().invoke(app, words, input="y\n").exit_code == 0
    if "fence" not in line:
        assert b"a" not in filled("read", "x").stdout_bytes
