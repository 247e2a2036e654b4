"""A second standalone service on real stores, beside processes that run, pause and crash [C134]."""

import logging
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

import pytest
from tests.integration.streaming_kit import payloads
from tests.kit.servers.etcd import EtcdCluster
from tests.processes import running

import woodpecker as wp
from woodpecker.base.host import rendezvous
from woodpecker.base.host.programs import HOW_TO_GET_ETCD, find_etcd
from woodpecker.streaming import Standalone

# It sends each line of its input. Its forked child lives until that input is closed.
PROGRAM = """
import os, select, sys
import woodpecker as wp

with wp.blocking.connect(sys.argv[1], metadata=sys.argv[2] or None) as store:
    with wp.blocking.streaming.Standalone(store) as service, service.connect() as client:
        with client.create_channel("t").producer() as producer:
            if sys.argv[1].startswith("/") and not sys.argv[2] and os.fork() == 0:
                hangup = select.poll()
                hangup.register(0, select.POLLHUP)
                hangup.poll(120_000)
                os._exit(0)
            for line in sys.stdin:
                producer.send(line.strip().encode())
                print("sent", flush=True)
"""
WAITS = "to see if another service runs"


@pytest.fixture
def start(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "woodpecker.streaming")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with ExitStack() as stack:

        def started(url, metadata=""):
            argv = [sys.executable, "-c", PROGRAM, url, metadata]
            process = stack.enter_context(
                running(argv, env=os.environ, stdin=subprocess.PIPE, bufsize=0)
            )
            send(process, b"first")
            return process

        yield started


def send(process, payload):
    process.stdin.write(payload + b"\n")
    assert process.stdout.readline() == b"sent\n"


async def is_refused(store):
    """The newcomer has a /tmp of its own, as in another container, so it cannot share."""
    with (
        tempfile.TemporaryDirectory(dir="/tmp") as root,
        mock.patch.object(rendezvous, "ROOT", Path(root)),
        pytest.raises(wp.Conflict, match=r"Standalone service is already running.*woodpecker up"),
    ):
        await Standalone(store).__aenter__()


async def follows_after_a_crash(first, store):
    send(first, b"second")
    first.kill()
    first.wait()
    async with Standalone(store) as service, service.connect() as client:
        assert await payloads(await client.open_channel("t")) == [b"first", b"second"]


@pytest.mark.parametrize("kind", ["directory", "bucket"])
async def test_on_one_machine_nobody_waits(kind, start, tmp_path, seaweed, monkeypatch, caplog):
    url = str(tmp_path / "store")
    if kind == "bucket":
        url = seaweed.url(prefix="second-service")
        for name, value in {"AWS_REGION": "us-east-1", **seaweed.credentials}.items():
            monkeypatch.setenv(name, value)
    first = start(url)
    async with wp.connect(url, background=False) as store:
        # A service that stands still, as in a debugger, keeps its store too.
        os.kill(first.pid, signal.SIGSTOP)
        await is_refused(store)
        os.kill(first.pid, signal.SIGCONT)
        await follows_after_a_crash(first, store)
    assert WAITS not in caplog.text
    assert not [*tmp_path.glob("*.lock"), *tmp_path.glob("store/.service-*")]


@pytest.mark.skipif(find_etcd() is None, reason=HOW_TO_GET_ETCD)
async def test_from_another_machine_the_lease_decides(start, tmp_path, caplog):
    with EtcdCluster(tmp_path / "etcd") as etcd:
        url, metadata = str(tmp_path / "store"), f"etcd://{etcd.endpoints[0]}/second"
        first = start(url, metadata)
        (lock,) = tmp_path.glob("*.lock")
        lock.unlink()
        async with wp.connect(url, metadata=metadata, background=False) as store:
            await is_refused(store)
            await follows_after_a_crash(first, store)
    assert WAITS in caplog.text
