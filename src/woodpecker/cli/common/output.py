"""Prints results, either as JSON with stable fields or as text for people."""

import re
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime

from woodpecker.base.text import bytes_text as bytes_text  # noqa: PLC0414  as is counted
from woodpecker.base.text import counted as counted  # noqa: PLC0414  commands take it from here
from woodpecker.base.text import one_line, visible
from woodpecker.cli.common.tables import table_lines

_C1 = re.compile(rb"\xc2[\x80-\x9f]")


def print_json(value: object) -> None:
    """One JSON document on one line; dataclasses become objects, bytes base64."""
    import msgspec

    sys.stdout.write(escape_controls(msgspec.json.encode(value)).decode() + "\n")


def escape_controls(json: bytes) -> bytes:
    """Escape DEL and the C1 controls, which JSON allows in strings but terminals may obey."""
    if b"\xc2" not in json and b"\x7f" not in json:
        return json
    json = json.replace(b"\x7f", b"\\u007f")
    return _C1.sub(lambda found: b"\\u%04x" % found[0][1], json)


def warn(text: str) -> None:
    """Print a line on stderr about something that does not stop the command."""
    print(f"woodpecker: {one_line(text)}", file=sys.stderr)


def print_table(head: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Columns under their names, numbers to the right; a row is a line, unless a terminal is too narrow."""
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    sys.stdout.writelines(f"{line}\n" for line in table_lines(head, rows, width))


def print_facts(facts: Mapping[str, object]) -> None:
    """One fact a line, aligned."""
    width = max(map(len, facts), default=0)
    for name, value in facts.items():
        lines = _cell(value).split("\n")
        print(f"{name:<{width}}  {lines[0]}")
        for line in lines[1:]:
            print(f"{'':<{width}}  {line}")


def _cell(value: object) -> str:
    return "" if value is None else visible(str(value))


def seqs_text(first_seq: int, next_seq: int) -> str:
    """Name the first and the last entry before ``next_seq``, as all commands do."""
    if next_seq <= first_seq:
        return f"empty before seq {next_seq}" if next_seq else "empty"
    return f"seq {first_seq} .. {next_seq - 1}"


def time_text(milliseconds: int) -> str:
    """A moment in UTC; empty for none."""
    if not milliseconds:
        return ""
    return datetime.fromtimestamp(milliseconds / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
