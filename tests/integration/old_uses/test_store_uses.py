"""Uses of stores, backups and the test broker end alike on an earlier release and on this code."""

import json
import pickle
import subprocess
import sys
import time
from contextlib import contextmanager
from functools import partial

import pytest
from tests.integration.cluster_kit import START_TIMEOUT_S, command
from tests.integration.released_kit import released_env
from tests.processes import COMMAND, clean_env, running, running_async

from woodpecker.host.ports import free_port
from woodpecker.testing.servers.fault_proxy import Fault, FaultProxy, FaultRule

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
FOREIGN_SETTING = """
from woodpecker.testing.kafka import KafkaBroker

with KafkaBroker() as broker:
    broker.create_topic("t", config={"vendor.tiering": "true"})
    print(broker.records("t"))
"""
DELETION_IN_AN_OUTAGE = """
import sys
import woodpecker as wp

with wp.blocking.connect(sys.argv[1], background=False) as client:
    objects = client.create_log("a").objects
    objects.put("doomed", b"x")
    print(flush=True)
    input()
    try:
        objects.delete("doomed")
    except getattr(wp, sys.argv[2]):
        print("caught")
"""
PICKLED_REPORTS = """
import pickle
import woodpecker as wp

with wp.blocking.connect("store") as client, open("reports", "wb") as file:
    log = client.create_log("a")
    pickle.dump([log.trim(0), log.verify(), log.describe()], file)
"""


@pytest.fixture
def env(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return clean_env() if request.param == "today" else released_env(request.param)


def as_on(release):
    return pytest.mark.parametrize("env", [release, "today"], indirect=True)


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


@as_on("e1953cc0")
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


@as_on("e1953cc0")
def test_mode_file_in_a_store_that_was_begun_on_another_file_system(env):
    assert python(env, "-c", MOVED_STORE) == "file [b'new', b'existing']\n"


@as_on("81fc9c8")
def test_produce_is_given_two_sources_of_keys(env, tmp_path):
    with serving(env, tmp_path) as run:
        run("channel", "create", "a")
        produce = partial(run, "produce", "a", "--key-from", "id")
        produce("--key", "flag", stdin=b'{"id":"field"}\n')
        produce("--key", "flag", "-m", '{"id":"field"}')
        produce("--format", "jsonl", stdin=b'{"payload":"b","key":"line"}\n')
        lines = run("consume", "a", "--format", "jsonl").splitlines()
    assert [json.loads(line)["key"] for line in lines] == ["field", "flag", "line"]


@as_on("e1653240")
def test_the_test_broker_creates_a_topic_with_another_vendors_setting(env):
    assert python(env, "-c", FOREIGN_SETTING) == "[]\n"


@as_on("e1953cc0")
def test_tests_without_a_broker_run_although_its_port_is_wrong(env, tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nwoodpecker_kafka_port = x")
    (tmp_path / "test_a.py").write_text("def test_a(): ...")
    env = env | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    assert "1 passed" in python(env, "-m", "pytest", "-p", "woodpecker.testing.kafka_plugin")


@as_on("06ecce13")
def test_the_settings_are_explained_although_a_switch_is_invalid(env):
    env = env | {"WOODPECKER_STREAMING_PUT_BUDGET": "disabled"}
    assert "disabled" in python(env, "-m", "woodpecker", "config", "explain")


@pytest.mark.parametrize(
    ("env", "error"),
    [
        ("06ecce13", "Unavailable"),
        ("today", "Unavailable"),
        ("c91a35ef", "OutcomeUnknown"),
        ("today", "OutcomeUnknown"),
    ],
    indirect=["env"],
)
async def test_a_handler_catches_a_deletion_that_the_bucket_refuses(env, error, seaweed, tmp_path):
    await (proxy := FaultProxy(seaweed.endpoint)).start()
    url = f"s3://bucket/{tmp_path.name}?endpoint={proxy.endpoint}&region=us-east-1"
    env = env | {"AWS_ACCESS_KEY_ID": "admin", "AWS_SECRET_ACCESS_KEY": "secretsecret"}
    argv = sys.executable, "-c", DELETION_IN_AN_OUTAGE, url, error
    try:
        async with running_async(
            argv, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as program:
            await program.stdout.readline()
            proxy.add(
                FaultRule(
                    fault=Fault.REFUSE_503, methods=("POST", "DELETE"), error=(500, "InternalError")
                )
            )
            assert (await program.communicate(b"\n"))[0] == b"caught\n"
    finally:
        await proxy.stop()


@as_on("c91a35ef")
def test_pickled_reports_can_be_read(env, tmp_path):
    python(env, "-c", PICKLED_REPORTS)
    trimmed, verified, described = pickle.loads((tmp_path / "reports").read_bytes())
    assert trimmed.stranded_replicas == verified.damaged_snapshots == described.snapshots == ()
    assert "name='a'" in repr(described)
