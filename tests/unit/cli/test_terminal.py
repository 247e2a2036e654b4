"""Stored bytes never control a terminal, and reach a pipe unchanged."""

import io
import json
from contextlib import redirect_stdout

import pytest
from tests.unit.cli.kit import Cli

from woodpecker.cli.common.output import print_json
from woodpecker.cli.main import app

HOSTILE = "\x1b]52;c;aGk=\x07\r\x7f\x9b2K\t日本 👩\u200d🚀"
SHOWN = "\\x1b]52;c;aGk=\\x07\\r\\x7f\\x9b2K\t日本 👩\u200d🚀"


class Terminal(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


def at_terminal(cli: Cli, *words: str) -> str:
    screen = io.BytesIO()
    with redirect_stdout(Terminal(screen, "utf-8", newline="\n")) as terminal:
        assert not app(["--store", str(cli.store), *words], standalone_mode=False)
    terminal.flush()
    return screen.getvalue().decode()


@pytest.fixture
def filled(cli: Cli) -> Cli:
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "-e", HOSTILE)
    return cli


@pytest.mark.parametrize("flags", [(), ("--format", "raw"), ("--template", "%v")])
def test_a_terminal_gets_escapes_and_a_pipe_the_bytes(filled: Cli, flags) -> None:
    assert at_terminal(filled, "read", "x", *flags).rstrip("\n") == SHOWN
    assert filled.ok("read", "x", *flags).rstrip(b"\n") == HOSTILE.encode()


def test_bytes_that_are_not_utf8_are_escaped(cli: Cli, tmp_path) -> None:
    cli.ok("log", "create", "x")
    cli.append("x", b"\x9b2K\n", tmp_path)
    assert at_terminal(cli, "read", "x") == "\\x9b2K\n"


def test_json_has_no_controls_and_means_the_same(filled: Cli, capsys) -> None:
    print_json({"payload": HOSTILE})
    words = ("read", "x", "--format", "jsonl")
    for text in (capsys.readouterr().out, filled.ok(*words).decode(), at_terminal(filled, *words)):
        assert json.loads(text)["payload"] == HOSTILE
        assert not set(text) & set("\x1b\x7f\x9b")


def test_the_manual_keeps_its_colours(cli: Cli, monkeypatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    shown = at_terminal(cli, "docs", "glossary")
    assert "\x1b[" in shown and "\\x1b" not in shown
