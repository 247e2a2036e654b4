"""The supervision of child processes, on a member's journal."""

from __future__ import annotations

import asyncio
import os
import signal

from woodpecker.config import SETTINGS
from woodpecker.runtime.runtime import SystemRuntime
from woodpecker.server.roles.journal_child import JournalChild


async def test_a_final_failure_during_a_restart_ends_the_restarts(tmp_path, caplog):
    secret = tmp_path / "secret"
    secret.write_text("a secret of the cluster")
    values = {name.replace("logstore.", ""): one.default for name, one in SETTINGS.items()}
    values |= {
        "store": str(tmp_path / "store"),
        "dir": str(tmp_path / "disk"),
        "node": "n1",
        "listen": "127.0.0.1:0",
        "secret_file": str(secret),
    }
    journal = JournalChild(values, SystemRuntime())
    try:
        await journal.start()
        secret.unlink()
        os.kill(journal.pid, signal.SIGKILL)
        async with asyncio.timeout(40):
            while "will not be restarted" not in caplog.text:
                assert caplog.text.count("has ended") < 3, "it is restarted again and again"
                await asyncio.sleep(0.05)
        assert "secret_file" in journal.waits_for
    finally:
        await journal.close()
