"""The supervision of child processes, on a member's journal."""

import asyncio
import os
import signal

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.config import SETTINGS
from woodpecker.server.roles import journal_child
from woodpecker.server.roles.journal_child import JournalChild


def a_journal(tmp_path, **more):
    values = {name.replace("logstore.", ""): one.default for name, one in SETTINGS.items()}
    values |= {
        "store": str(tmp_path / "store"),
        "dir": str(tmp_path / "disk"),
        "node": "n1",
        "listen": "127.0.0.1:0",
        **more,
    }
    return JournalChild(values, SystemRuntime())


async def test_a_final_failure_during_a_restart_ends_the_restarts(tmp_path, caplog):
    secret = tmp_path / "secret"
    secret.write_text("a secret of the cluster")
    journal = a_journal(tmp_path, secret_file=str(secret))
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


async def test_a_journal_whose_loop_is_blocked_is_not_ready(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(journal_child, "CHECK_MS", 20.0)
    monkeypatch.setattr(journal_child, "ANSWER_S", 0.3)
    journal = a_journal(tmp_path, http="127.0.0.1:0")
    try:
        await journal.start()
        for sent, is_reported in ((signal.SIGSTOP, True), (signal.SIGCONT, False)):
            os.kill(journal.pid, sent)
            async with asyncio.timeout(30):
                while bool(journal.fault) != is_reported:
                    await asyncio.sleep(0.05)
        assert "its disk may hang" in caplog.text
    finally:
        await journal.close()
    assert not journal.fault
