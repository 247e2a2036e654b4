"""A restore can be repeated, a store can move, and a wrong setting stops only what uses it."""

import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial

import pytest
from tests.integration.cluster_kit import START_TIMEOUT_S, command
from tests.processes import COMMAND, clean_env, running

from woodpecker.base.host.ports import free_port

pytestmark = pytest.mark.slow

MOVED_STORE = """
import asyncio
from unittest.mock import patch
import woodpecker as wp

async def main():
    # This stands for overlayfs, which only root can mount.
    with patch("woodpecker.app.client.is_local", return_value=False):
        async with wp.connect("store") as client:
            await client.create_log("first")
    async with wp.connect("store") as client:
        for payload in (b"new", b"existing"):
            log = await client.create_log("a", mode="file", exist_ok=True)
            async with log.open_writer() as writer:
                await writer.append(payload)
        print((await log.describe()).options.mode, [bytes(one.payload) async for one in log.read()])

asyncio.run(main())
"""


@pytest.fixture
def env(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return clean_env()


def python(env, *args):
    done = subprocess.run(
        [sys.executable, *args], env=env, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def serving(env, directory):
    store, log = ("--store", str(directory / "store")), directory / "server.log"
    argv = [
        *COMMAND,
        "up",
        *store,
        "--port",
        str(free_port()),
        "--http",
        f"127.0.0.1:{free_port()}",
    ]
    with running(argv, env=env, stdout=log, stderr=log) as server:
        deadline = time.monotonic() + START_TIMEOUT_S
        while "ready" not in log.read_text():
            assert server.poll() is None and time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield partial(command, *store, env=env)


def test_a_restore_is_repeated_after_ordinary_use(env, tmp_path):
    restore = "restore", "backup", "--channel", "a=a2", "--log", "plain=copy"
    with serving(env, tmp_path) as run:
        run("log", "create", "plain")
        run("channel", "create", "a")
        run("produce", "a", stdin=b"1\n2\n3\n")
        run("subscribe", "a", "s", "--max", "1")
        run("backup", "backup")
        run(*restore)
        assert run("subscribe", "a2", "s", "--max", "1") == b"2\n"
        run("log", "alter", "copy", "--attribute", "team=billing")
        assert run(*restore, "--channel", "a=a3").count(b"already there") == 2
        assert run("subscribe", "a2", "s", "--max", "1") == b"3\n"
        assert run("subscribe", "a3", "s", "--max", "1") == b"2\n"


def test_mode_file_in_a_store_that_was_begun_on_another_file_system(env):
    assert python(env, "-c", MOVED_STORE) == "file [b'new', b'existing']\n"


def test_tests_without_a_broker_run_although_its_port_is_wrong(env, tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nwoodpecker_kafka_port = x")
    (tmp_path / "test_a.py").write_text("def test_a(): ...")
    env = env | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    assert "1 passed" in python(env, "-m", "pytest", "-p", "woodpecker.testing.kafka_plugin")


def test_the_settings_are_explained_although_a_switch_is_invalid(env):
    env = env | {"WOODPECKER_STREAMING_PUT_BUDGET": "disabled"}
    assert "disabled" in python(env, "-m", "woodpecker", "config", "explain")
