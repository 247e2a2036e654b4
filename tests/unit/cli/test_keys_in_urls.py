"""A key in a URL appears neither in output nor in the arguments of a child process."""

import asyncio
import sys
from types import SimpleNamespace

import pytest
from tests.unit.cli.kit import Cli

from woodpecker.base.security.credentials import Access
from woodpecker.bench.processes import without_keys
from woodpecker.server.console import commands

KEY = "secretsecret"
URL = f"s3://bucket/wal?access_key_id=admin&secret_access_key={KEY}"


def test_a_question_and_a_contradiction_name_the_store_without_it(monkeypatch) -> None:
    said = Cli(URL).fails(3, "log", "delete", "x")
    monkeypatch.setenv("WOODPECKER_LOG_MODE", "file")
    said += Cli(URL).fails(3, "log", "create", "x")
    assert said.count("s3://bucket/wal") == 2 and "access_key" not in said


@pytest.mark.integration
async def test_the_consoles_commands_get_the_store_through_the_environment(monkeypatch) -> None:
    started, start = [], asyncio.create_subprocess_exec

    def noting(*argv, **options):
        started.extend(argv)
        return start(*argv, **options)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", noting)
    monkeypatch.setenv("WOODPECKER_METADATA", "file:///of/another/store")
    view = SimpleNamespace(locations={"store": URL, "metadata": None}, access=Access())
    ran = await commands.run(view, ["config", "explain"])
    assert ran.code == 0 and b"s3://bucket/wal" in ran.out and b"another" not in ran.out
    assert started and KEY not in f"{started} {ran}"


def test_so_do_the_servers_of_a_benchmark() -> None:
    command = [sys.executable, "-m", "woodpecker"]
    argv, variables = without_keys([*command, "--store", URL, "up", "--metadata", "file:///m"])
    assert argv == [*command, "up"]
    assert variables == {
        "WOODPECKER_STORE": URL,
        "WOODPECKER_METADATA": "file:///m",
        "WOODPECKER_BUFFER": "",
    }
