"""docs/cluster.md: three members on one machine, as printed; one is killed, and started again."""

from __future__ import annotations

import os

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

*MEMBERS, USE, QUORUM, LOGS = blocks("docs/cluster.md", "sh")


def test_three_members_on_one_machine(shell: Shell) -> None:
    shell.moves["127.0.0."] = f"127.{os.getpid() % 250 + 1}.7."  # ports of its own
    for command in MEMBERS:
        shell.serve(command, lambda line: line.startswith("ready: member"))
    assert shell.run(USE).splitlines()[-2:] == ["paid", "packed"]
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
