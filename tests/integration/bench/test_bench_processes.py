"""A benchmark removes a server's directory, so nothing of that server may still run by then."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

from woodpecker.bench import processes

# Like the last member of a quorum, this server is slow to stop and has a child.
SLOW_SERVER = 'trap "" TERM; sleep 60 >/dev/null & echo ready; echo $!; wait'


def is_running(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    return False


async def test_a_server_that_must_be_killed_leaves_no_child(tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "STOP_TIMEOUT_S", 0.5)
    async with processes.serving(["sh", "-c", SLOW_SERVER], None, tmp_path / "log") as server:
        child = int(await server.stdout.readline())
        assert is_running(child)
    if has_survived := is_running(child):
        os.kill(child, signal.SIGKILL)
    assert not has_survived
    assert server.returncode == -signal.SIGKILL
