"""Tables: as wide as they are for a pipe, never wider than a terminal, and no word is cut."""

import fcntl
import os
import pty
import struct
import sys
import termios
from contextlib import suppress
from pathlib import Path

import pytest
from tests.processes import running
from tests.unit.cli.kit import Cli

from woodpecker.cli.common.tables import table_lines

HEAD = ("node", "state", "why")
ROWS = [("stream-1", 7, "waits for pchannel 3 to be given up by stream-2"), ("b", 12, None)]


def test_without_a_terminal_a_row_is_a_line() -> None:
    lines = table_lines(HEAD, [("a" * 300, 1, "b c"), ("x", 22, "")], None)
    assert len(lines) == 4
    assert lines[2] == f"{'a' * 300}       1   b c"
    assert lines[3] == f"{'x':300}      22"


def test_text_is_wrapped_between_words() -> None:
    lines = table_lines(HEAD, ROWS, 40)
    assert max(map(len, lines)) <= 40
    assert "waits" in lines[2]
    words = " ".join(lines[2:]).split()
    assert {"pchannel", "stream-1", "stream-2"} <= set(words)


def test_where_words_would_be_cut_rows_become_blocks() -> None:
    assert table_lines(HEAD, ROWS, 20) == [
        "node   stream-1",
        "state  7",
        "why    waits for pchannel 3 to be given up by stream-2",
        "",
        "node   b",
        "state  12",
    ]


def test_nothing_but_names() -> None:
    assert table_lines(HEAD, [], 80) == ["node   state   why", "─" * 18]


def test_escapes_are_shown() -> None:
    assert table_lines(("a",), [("\x1b[31mred",)], None)[2] == "\\x1b[31mred"


def _on_terminal(columns: int, *args: str) -> list[str]:
    """What a command prints on a terminal of that width."""
    ours, its = pty.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    command = [sys.executable, "-m", "woodpecker", *args]
    environ = {"PATH": os.environ["PATH"], "HOME": os.environ["HOME"]}
    with running(command, stdin=its, stdout=its, stderr=its, env=environ) as process:
        os.close(its)
        data = b""
        with suppress(OSError):  # how a terminal ends
            while piece := os.read(ours, 1 << 16):
                data += piece
        os.close(ours)
        assert process.wait() == 0, data
    return data.decode().splitlines()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("command", "rows"),
    [("log list --sizes", 2), ("segment list orders", 1), ("cursor list orders", 2)],
)
def test_commands_fit_a_terminal_and_a_pipe(
    cli: Cli, tmp_path: Path, command: str, rows: int
) -> None:
    cli.ok("log", "create", "orders")
    cli.ok("log", "create", f"mail-{'x' * 90}")
    cli.append("orders", b"a\nb\n", tmp_path)
    for name in ("billing", "of-the-second-half-of-the-year"):
        cli.json("cursor", "commit", "orders", name, "1")
    words = command.split()
    piped = cli.ok(*words).decode().splitlines()
    assert len(piped) == 2 + rows  # a line for each, below their names
    shown = _on_terminal(80, "--store", cli.store, *words)
    assert [line for line in shown if len(line) > 80 and "x" * 90 not in line] == []
    text = "\n".join(shown)
    assert [word for line in piped[2:] for word in line.split() if word not in text] == []
