"""A command imports only what it uses, because imports take most of a short command's time.

The limits leave a little room. Before you raise one, measure with
`python -m benchmarks.start`.
"""

import signal
import subprocess
import sys

from tests.integration.streaming_kit import up
from tests.processes import COMMAND, clean_env

PROGRAM = """
import atexit, sys, types

@atexit.register
def report():
    ours = [module for name, module in sys.modules.items() if name.startswith("woodpecker")]
    classes = {each for module in ours for each in vars(module).values() if isinstance(each, type)}
    compiled = [
        method
        for each in classes
        for method in vars(each).values()
        if isinstance(method, types.FunctionType) and method.__code__.co_filename == "<string>"
    ]
    print(len(compiled), *sys.modules, file=sys.stderr)

from woodpecker.__main__ import main
main()
"""
NOT_FOR_LISTING = (
    "rich", "pyarrow", "obstore", "crc32c",
    "woodpecker.bench", "woodpecker.testing", "woodpecker.server",
    "woodpecker.kafka", "woodpecker.log.journal", "woodpecker.streaming.node",
    "woodpecker.streaming.coordinator", "woodpecker.streaming.client.write.producer",
    "woodpecker.streaming.client.read.consumer", "woodpecker.cli.cluster", "woodpecker.cli.dev",
)  # fmt: skip
NOT_FOR_SERVING = (
    "rich", "pyarrow", "woodpecker.bench", "woodpecker.testing", "woodpecker.tools.mirror",
    "pyiceberg", "woodpecker.blocking", "woodpecker.cli.channel", "woodpecker.cli.log",
)  # fmt: skip


def imported(*words, **variables):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *words],
        env=clean_env(**variables), capture_output=True, text=True, timeout=50, check=True,
    )  # fmt: skip
    return loaded(done.stderr)


def loaded(stderr):
    """Returns the program's modules, and how many methods were compiled for its dataclasses."""
    compiled, *modules = stderr.splitlines()[-1].split()
    return set(modules), int(compiled)


def within(modules, *packages):
    return {name for name in modules for each in packages if f"{name}.".startswith(f"{each}.")}


def test_help_imports_no_command():
    modules, _ = imported("--help")
    assert "woodpecker.cli.catalog" in modules
    assert not within(modules, "asyncio", "rich", "msgspec", "grpc", "obstore", "woodpecker.config")
    commands = (f"woodpecker.cli.{each}" for each in ("channel", "cluster", "dev", "log"))
    assert not within(modules, *commands, "woodpecker.log.client", "woodpecker.streaming")


async def test_channel_list_imports_neither_servers_nor_other_commands(tmp_path):
    service = up(tmp_path)
    try:
        store = (await service.start())["store"]
        by_store, compiled = imported("channel", "list", "--store", store)
        by_address, _ = imported("channel", "list", WOODPECKER_STREAMING_ADDRESS=service.address)
    finally:
        service.cleanup()
    assert "woodpecker.cli.channel.channels" in by_store & by_address
    assert not within(by_store, *NOT_FOR_LISTING)
    assert not within(by_address, *NOT_FOR_LISTING, "sqlite3", "woodpecker.log.handle")
    assert compiled <= 150


async def test_a_server_loads_little(tmp_path):
    service = up(tmp_path)
    service.argv[: len(COMMAND)] = [sys.executable, "-c", PROGRAM]
    try:
        await service.start()
        assert await service.end(signal.SIGTERM) == 0
    finally:
        service.cleanup()
    modules, compiled = loaded(service.log)
    assert not within(modules, *NOT_FOR_SERVING)
    assert compiled <= 350, "take the decorator from woodpecker.base.lazy_dataclasses"
