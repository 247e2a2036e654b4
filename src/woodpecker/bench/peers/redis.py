"""A Redis server that syncs its append-only file before every answer."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from woodpecker.bench.peers.base import (
    PeerFolders,
    find_program,
    server_version,
)
from woodpecker.bench.processes import HOST, free_port, serving


@dataclass(frozen=True, slots=True)
class Running:
    """A server that syncs its append-only file before it responds."""

    port: int
    pid: int
    version: str


@asynccontextmanager
async def running(folders: PeerFolders) -> AsyncIterator[Running]:
    """Start a server. Raises: NotHere."""
    server = find_program("redis-server", "apt-get install redis-server")
    version = server_version(server).split()[2].removeprefix("v=")
    port, directory = free_port(), folders.directory / "redis"
    directory.mkdir()
    flags = {
        "bind": HOST, "port": str(port), "dir": str(directory), "save": "",
        "appendonly": "yes", "appendfsync": "always",
    }  # fmt: skip
    argv = [server, *(word for name, value in flags.items() for word in (f"--{name}", value))]
    async with serving(argv, port, folders.directory / "redis.log") as process:
        yield Running(port, process.pid, version)
