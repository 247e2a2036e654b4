"""docs/guides/security.md: three members with TLS, a secret and a user, as printed."""

from __future__ import annotations

import os
import subprocess

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

CERTIFICATES, START, _ = blocks("docs/guides/cluster.md", "sh", section="On several machines")
ADD_USER, AS_USER = blocks("docs/guides/security.md", "sh")


def _run_aloud(shell: Shell, block: str) -> None:
    """As ``shell.run``, for openssl, which tells on stderr how it gets on."""
    subprocess.run(
        ["sh", "-e"], input=shell.text(block), env=shell.env, cwd=shell.directory, text=True,
        capture_output=True, check=True, timeout=120,
    )  # fmt: skip


def test_three_members_and_a_user(shell: Shell) -> None:
    shell.moves["10.0.0."] = f"127.{os.getpid() % 250 + 1}.8."  # ports of its own
    shell.moves["s3://bucket/wal"] = str(shell.directory / "bucket")
    _run_aloud(shell, CERTIFICATES)
    for number in "123":
        start = START.replace("journal", f"journal-{number}").replace("0.0.1", f"0.0.{number}")
        shell.serve(start, lambda line: line.startswith("ready: member"))
    _run_aloud(shell, ADD_USER)
    assert shell.run(AS_USER).splitlines()[-1] == "paid"
    stranger = AS_USER.replace("orders.new", "wages")
    assert "lee may not create 'wages'" in shell.run(stranger, code=3)
