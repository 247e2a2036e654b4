"""docs/guides/cluster.md: both clusters run as printed, with other addresses and a directory as the bucket."""

from __future__ import annotations

import os
import sys

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

PAGE = "docs/guides/cluster.md"
FIRST, USE = blocks(PAGE, "sh", section="Three members on one machine")
MEMBERS = [FIRST.replace("/1 ", f"/{n} ").replace("0.0.1", f"0.0.{n}") for n in "123"]
CERTIFICATES, START, ADD_USER = blocks(PAGE, "sh", section="On several machines")
(CLIENT,) = blocks(PAGE, "python")
(QUORUM,) = blocks(PAGE, "sh", section="Choose when a message is acknowledged")
(REBALANCE,) = blocks(PAGE, "sh", section="Add capacity")
(LOGS,) = blocks(PAGE, "sh", section="Logs on the members' disks")


def test_three_members_on_one_machine(shell: Shell) -> None:
    shell.moves["127.0.0."] = f"127.{os.getpid() % 250 + 1}.7."  # ports of its own
    for command in MEMBERS:
        shell.serve(command, lambda line: line.startswith("ready: member"))
    assert shell.run(USE).splitlines()[-2:] == ["paid", "packed"]
    assert shell.run(REBALANCE).count("There is nothing to do") == 2
    assert "two disks" in shell.run(f"{{\n{QUORUM}}} 2>&1")
    lines = shell.run(LOGS).splitlines()
    assert any(line.split()[:2] == ["0", "quorum"] for line in lines)
    assert lines[-2:] == ["started", "stopped"]
    shell.kill(1)
    consume = "\n".join(
        line for line in USE.splitlines() if "WOODPECKER_STORE" in line or "consume" in line
    )
    assert shell.run(consume) == "paid\npacked\n"
    shell.serve(MEMBERS[1], lambda line: line.startswith("ready: member"))
    assert shell.run(consume) == "paid\npacked\n"


def test_three_members_with_tls_and_a_kafka_client(shell: Shell) -> None:
    shell.moves["10.0.0."] = f"127.{os.getpid() % 250 + 1}.10."
    shell.moves["s3://bucket/wal"] = str(shell.directory / "bucket")
    shell.run(f"{{\n{CERTIFICATES}}} 2>&1")
    for number in "123":
        start = START.replace("journal", f"journal-{number}").replace("0.0.1", f"0.0.{number}")
        shell.serve(start, lambda line: line.startswith("ready: member"))
    shell.run(f"{{\n{ADD_USER}}} 2>&1")
    # The client has only the two files, and reports its retries on stderr.
    client = f"""
        mkdir client && cd client && cp ../woodpecker/ca.pem ../woodpecker/shop.key .
        {sys.executable} - 2> errors <<'END' || cat errors\n{CLIENT}END
    """
    assert shell.run(client) == "b'paid'\n"
