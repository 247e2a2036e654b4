"""A command imports only what it uses, because imports take most of a short command's time."""

from __future__ import annotations

import subprocess
import sys

from tests.integration.streaming_kit import up
from tests.processes import clean_env

PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from woodpecker.__main__ import main
main()
"""
NOT_FOR_LISTING = (
    "rich", "pyarrow", "woodpecker.bench", "woodpecker.testing", "woodpecker.server",
    "woodpecker.kafka", "woodpecker.logstore", "woodpecker.streaming.node",
    "woodpecker.streaming.coordinator", "woodpecker.streaming.client.write.producer",
    "woodpecker.streaming.client.read.consumer", "woodpecker.cli.cluster", "woodpecker.cli.dev",
)  # fmt: skip


def imported(*words, **variables):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *words],
        env=clean_env(**variables), capture_output=True, text=True, timeout=50, check=True,
    )  # fmt: skip
    return set(done.stderr.splitlines()[-1].split())


def within(modules, *packages):
    return {name for name in modules for each in packages if f"{name}.".startswith(f"{each}.")}


def test_help_imports_no_command():
    modules = imported("--help")
    assert "woodpecker.cli.catalog" in modules
    assert not within(modules, "asyncio", "rich", "msgspec", "grpc", "obstore", "woodpecker.config")
    commands = (f"woodpecker.cli.{each}" for each in ("channel", "cluster", "dev", "log"))
    assert not within(modules, *commands, "woodpecker.client", "woodpecker.streaming")


async def test_channel_list_imports_neither_servers_nor_other_commands(tmp_path):
    service = up(tmp_path)
    try:
        store = (await service.start())["store"]
        by_store = imported("channel", "list", "--store", store)
        by_address = imported("channel", "list", WOODPECKER_STREAMING_ADDRESS=service.address)
    finally:
        service.cleanup()
    assert "woodpecker.cli.channel.channels" in by_store & by_address
    assert not within(by_store, *NOT_FOR_LISTING)
    assert not within(by_address, *NOT_FOR_LISTING, "obstore", "sqlite3", "woodpecker.client.log")
