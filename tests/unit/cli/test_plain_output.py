"""Text that somebody else chose neither steers the terminal nor begins a line of its own."""

import logging
import sys

from woodpecker.cli.common.tables import table_lines

ODD = "no\x1b[31m\nfile\u2028\x9b"


def test_an_error_escapes_the_name_of_a_file(cli):
    cli.ok("log", "create", "l")
    said = cli("append", "l", ODD).stderr
    assert "\\x1b[31m" in said
    assert said.removesuffix("\n").isprintable()


def test_a_cell_stays_in_its_row():
    assert table_lines(("name",), [(ODD,)], None)[2:] == ["no\\x1b[31m\\nfile\\u2028\\x9b"]


def test_only_a_message_begins_a_line_of_the_log():
    from woodpecker.cli.common.serving import LogLines

    try:
        raise ValueError(ODD)
    except ValueError:
        record = logging.LogRecord("n", logging.ERROR, "", 0, "client %s", (ODD,), sys.exc_info())
    first, *traceback = LogLines().format(record).splitlines()
    assert first == "client no\\x1b[31m\\nfile\\u2028\\x9b"
    assert traceback
    assert all(line.startswith("  ") and line.isprintable() for line in traceback)
