"""What systemd is told, on a socket as it makes one."""

import asyncio
import socket
from unittest.mock import patch

from woodpecker.cli.common.systemd import Supervisor


async def test_ready_then_the_watchdog_then_the_end(tmp_path, monkeypatch) -> None:
    address = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address)
        listener.settimeout(10)
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        monkeypatch.setenv("WATCHDOG_USEC", "30000")
        supervisor = Supervisor()
        supervisor.ready()
        heard = [await asyncio.to_thread(listener.recv, 100) for _ in range(3)]
        supervisor.ends()
        assert heard == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
        while (word := await asyncio.to_thread(listener.recv, 100)) == b"WATCHDOG=1":
            pass
        assert word == b"STOPPING=1"


async def test_without_systemd_nothing_is_said(monkeypatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    monkeypatch.setenv("WATCHDOG_USEC", "30000")
    tasks = asyncio.all_tasks()
    with patch.object(socket, "socket") as new_socket:
        supervisor = Supervisor()
        supervisor.ready()
        assert asyncio.all_tasks() == tasks
        supervisor.ends()
    new_socket.assert_not_called()
