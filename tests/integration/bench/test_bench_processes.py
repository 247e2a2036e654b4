"""A benchmark removes a server's directory, so nothing of that server may still run by then."""

import os
import signal
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from woodpecker.bench import processes
from woodpecker.bench.fleet.servers import Servers

# Like the last member of a quorum, this server is slow to stop and has a child.
SLOW_SERVER = ["sh", "-c", 'trap "" TERM; sleep 60 >/dev/null & echo ready; echo $!; wait']


def is_running(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    return False


async def start_alone(stack, folder):
    return await stack.enter_async_context(processes.serving(SLOW_SERVER, None, folder / "log"))


async def start_for_a_fleet(stack, folder):
    servers = Servers(stack, folder)
    await servers.start(SLOW_SERVER, None)
    return servers.processes[0]


@pytest.mark.parametrize("start", [start_alone, start_for_a_fleet])
async def test_a_server_that_is_killed_leaves_no_child(start, tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "STOP_TIMEOUT_S", 0.5)
    async with AsyncExitStack() as stack:
        server = await start(stack, tmp_path)
        child = int(await server.stdout.readline())
        assert is_running(child)
    if has_survived := is_running(child):
        os.kill(child, signal.SIGKILL)
    assert not has_survived
    assert server.returncode == -signal.SIGKILL
