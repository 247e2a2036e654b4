"""The README's programs and commands run as printed."""

import re
import sys

import pytest
from tests.compatibility.portable.worker import WORKER
from tests.docs.conftest import Shell
from tests.docs.pages import ROOT, blocks

pytestmark = pytest.mark.integration

PROGRAM, TEST = blocks("README.md", "python")
COMMANDS, START, USE = blocks("README.md", "sh")


def test_the_program(shell: Shell) -> None:
    for first in (0, 3):  # a second run finds its own log
        lines = shell.run(PROGRAM, (sys.executable,)).splitlines()
        assert lines == [f"{first} b'paid'", f"{first + 1} b'packed'", f"{first + 2} b'shipped'"]


def test_the_commands(shell: Shell) -> None:
    for first in (0, 2):
        lines = shell.run(COMMANDS).splitlines()
        assert lines[1] == f"2 entries appended to events: seq {first} .. {first + 1}"
        assert lines[2:4] == ["started", "stopped"]
        assert lines[4].startswith(f"log events is intact: seq 0 .. {first + 1}, ")


def test_the_test(woodpecker_kafka) -> None:
    exec(TEST, names := {})
    names["test_orders"](woodpecker_kafka)


def test_the_packages_of_the_test_are_named() -> None:
    lines = re.findall(r"`pip install ([^`]+)`", (ROOT / "README.md").read_text("utf-8"))
    imported = re.findall(r"^(?:from|import) (\w+)", TEST, re.MULTILINE)
    assert {"pytest", *imported} <= set(" ".join(lines).replace("-", "_").split())


def test_the_service_on_a_directory(shell: Shell) -> None:
    shell.moves["s3://bucket/wal"] = str(shell.directory / "store")
    check_the_service(shell)


def check_the_service(shell: Shell) -> None:
    shell.move_ports(7300, 3)
    shell.env["WOODPECKER_STREAMING_KAFKA"] = "off"
    shell.serve(START, lambda line: line.startswith("ready: "))
    for times in (1, 2):
        assert shell.run(USE).splitlines()[-2 * times :] == ["paid", "packed"] * times
    assert shell.run(WORKER, (sys.executable,)).splitlines() == ["b'paid'", "4"]
