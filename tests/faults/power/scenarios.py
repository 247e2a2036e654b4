"""Scenarios that cut the power under a load, and compare what is left with the history."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from contextlib import contextmanager
from functools import partial

from tests.combinations.growth.steps import STEPS
from tests.faults.power import channel_load, kafka_load, log_load, split_member, split_request
from tests.faults.power.disk import wait_for
from tests.processes import COMMAND

from woodpecker.testing.servers.minio import MinioServer

JOURNALS = "wp://127.0.0.1:7100,127.0.0.2:7100,127.0.0.3:7100"


class Logs:
    """The load of ``log_load.py`` on one store."""

    def __init__(self, machine, store, **options):
        self._machine, self._store, self._options = machine, store, options

    def start(self):
        options = (f"{name}={value}" for name, value in self._options.items())
        self._machine.start_load(log_load, self._store, *options)
        return log_load.PROGRESS

    def check(self):
        log_load.check(self._machine.history, self._store, self._options.get("buffer"))


class Topics:
    """The loads of Kafka's and of native clients, on a service that is running."""

    def __init__(self, machine):
        self._machine = machine
        kafka_load.create_topics(machine.history)
        asyncio.run(channel_load.create_channels())

    def start(self):
        self._machine.start_load(kafka_load)
        self._machine.start_load(channel_load)
        return kafka_load.PROGRESS + channel_load.PROGRESS

    def check(self):
        kafka_load.check(self._machine.history)
        channel_load.check(self._machine.history)


def _start(machine, loads):
    machine.wait_for_progress([kind for load in loads for kind in load.start()])


def _cut_repeatedly(machine, cuts, loads, start_servers=list):
    """After every third cut, the power fails again during the recovery."""
    for number in range(cuts):
        _start(machine, loads)
        # Later rounds run longer, so that they also meet sealing, archiving and reused files.
        time.sleep(machine.random.uniform(0, min(6, 2 * number)))
        machine.cut(flushes=machine.random.randint(1, 5))
        if number % 3 == 1:
            servers = start_servers()
            if not servers:
                loads[0].start()
            is_over = partial(_are_ready, servers) if servers else bool
            machine.cut(flushes=machine.random.randint(1, 20), unless=is_over)
        machine.wait_until_ready(*start_servers())
        for load in loads:
            load.check()


def _are_ready(servers):
    return all(server.is_ready() for server in servers)


@contextmanager
def _bucket(machine):
    """Yield a function that makes the URLs of stores in a bucket, which never loses its power."""
    server = MinioServer(machine.directory / "minio")
    asyncio.run(server.start())
    machine.env |= server.credentials
    os.environ.update(server.credentials)
    try:
        yield partial(server.url, "bucket")
    finally:
        asyncio.run(server.kill())


def file_log(machine, cuts):
    """Embedded logs in mode ``file``, in a store whose parent directories are new too."""
    _cut_repeatedly(machine, cuts, [Logs(machine, machine.add_disk().path / "new/store")])


def object_log(machine, cuts):
    """Embedded logs in mode ``object``, on a directory."""
    store = machine.add_disk().path / "new/store"
    _cut_repeatedly(machine, cuts, [Logs(machine, store, mode="object")])


def _single_server(machine, cuts, store, *flags, logs=()):
    def start():
        return [machine.start_server(store, *flags)]

    machine.wait_until_ready(*start())
    _cut_repeatedly(machine, cuts, [Topics(machine), *logs], start)


def server(machine, cuts):
    """``woodpecker up`` on a directory."""
    store = machine.add_disk().path / "new/store"
    _single_server(machine, cuts, store)
    machine.command(store, "channel", "verify", "orders")


def buffer(machine, cuts):
    """A server and embedded logs, each with ``--buffer`` in front of a bucket."""
    with _bucket(machine) as url:
        buffers = f"file://{machine.add_disk().path}/new"
        logs = Logs(machine, url("logs"), buffer=f"{buffers}/logs")
        _single_server(machine, cuts, url("service"), "--buffer", f"{buffers}/service", logs=[logs])


def _start_members(machine, store, disks, program=COMMAND):
    return [
        machine.start(
            *program, "up", "--store", store, "--dir", disk.path / f"new/member-{number}",
            "--advertise", f"127.0.0.{number}", "--kafka", f"127.0.0.{number}:9092",
        )
        for number, disk in disks.items()
    ]  # fmt: skip


def quorum(machine, cuts):
    """Three members in mode ``quorum``, whose disks all lose their power at once."""
    with _bucket(machine) as url:
        disks = {number: machine.add_disk() for number in (1, 2, 3)}
        start = partial(_start_members, machine, url("store"), disks)
        machine.wait_until_ready(*start())
        machine.command(url("store"), "cluster", "mode", "quorum", "--yes")
        _cut_repeatedly(machine, cuts, [Topics(machine), Logs(machine, JOURNALS)], start)
        assert "quorum" in machine.command(url("store"), "segment", "list", "stream.p0")


def splits(machine, _cuts):
    """One member gets a second, and the power fails after each step of the split of its log."""
    disk, asked = machine.add_disk(), machine.directory / "step"
    store, program = disk.path / "store", (sys.executable, "-m", split_member.__name__)
    start = partial(_start_members, machine, store, program=(*program, machine.directory))
    machine.settings |= {"first_pchannels": 1, "expected_nodes": 1}
    asked.touch()
    machine.wait_until_ready(*start({1: disk}))
    topics = Topics(machine)
    machine.wait_until_ready(*start({2: disk}))
    is_decided = False
    for step in STEPS:
        asked.write_text(step)
        if is_decided:
            # The remaining steps follow by themselves, as the members start.
            start({1: disk, 2: disk})
        else:
            _start(machine, [topics])
            machine.start(sys.executable, "-m", split_request.__name__)
        wait_for(lambda: disk.is_off, f"the step {step!r}")
        machine.cut()
        is_decided = is_decided or step == "decision"
        if not is_decided:
            machine.wait_until_ready(*start({1: disk, 2: disk}))
            topics.check()
    asked.write_text("")
    machine.wait_until_ready(*start({1: disk, 2: disk}))
    topics.check()
    assert "stream.p50" in machine.command(store, "log", "list")
    _cut_repeatedly(machine, 1, [topics], partial(start, {1: disk, 2: disk}))


def first_start(machine, cuts):
    """The power fails while a server or a member creates its store, or right after that."""
    disk = machine.add_disk()
    for number in range(cuts):
        store = disk.path / f"{number}/store"
        member = ("--dir", disk.path / f"{number}/member", "--advertise", "127.0.0.1")
        start = partial(machine.start_server, store, *member * (number % 2))
        flushes = machine.random.randint(1, 60) if number else 10**6
        machine.cut(flushes=flushes, unless=start().is_ready)
        machine.wait_until_ready(start())
        machine.command(store, "channel", "create", "orders")
        machine.command(store, "produce", "orders", "-m", "paid")
        assert machine.command(store, "consume", "orders") == "paid\n"
        machine.kill()


def commands(machine, _cuts):
    """The power fails as soon as a command has ended."""
    machine.always_lose("lost")
    # On a single disk, a sync of the store could save the other files by chance.
    store, other = machine.add_disk().path / "store", machine.add_disk().path
    backup, restored, exported = other / "new/backup", other / "restored/store", other / "export"
    text = "".join(f"{number:0400}\n" for number in range(3_000))
    (lines := machine.directory / "lines").write_text(text)

    def run_and_cut(*words):
        machine.command(*words)
        machine.cut()

    machine.wait_until_ready(machine.start_server(store))
    machine.command(store, "channel", "create", "orders")
    machine.command(store, "produce", "orders", lines)
    machine.command(store, "log", "create", "events")
    run_and_cut(store, "append", "events", lines)
    run_and_cut(store, "backup", backup)
    run_and_cut(restored, "restore", backup)
    machine.wait_until_ready(machine.start_server(restored))
    assert machine.command(restored, "consume", "orders") == text
    assert machine.command(restored, "read", "events") == text
    run_and_cut(store, "export", "events", exported)
    run_and_cut(store, "import", "copy", exported)
    assert machine.command(store, "read", "copy") == text
    run_and_cut(store, "user", "add", "shop", "--write", "orders")
    assert "shop" in machine.command(store, "user", "list")
    run_and_cut(store, "user", "remove", "shop")
    assert "shop" not in machine.command(store, "user", "list")


SCENARIOS = (file_log, object_log, server, buffer, quorum, splits, first_start, commands)
