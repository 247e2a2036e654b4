"""Some disks and the processes that use them, whose power a scenario can cut."""

from __future__ import annotations

import itertools
import os
import random
import signal
import subprocess
import sys
import time
import uuid
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from tests.faults.power.disk import PATIENCE_S, Disk, switch_off, wait_for
from tests.faults.power.drive import LOSSES
from tests.faults.power.history import History
from tests.processes import COMMAND, clean_env, spawn

ROOT = Path(__file__).parents[3]
# Archiving, checkpoints and the freeing of space all happen within the few seconds between cuts.
SETTINGS = {
    "archive_interval_ms": 1_000,
    "archive_min_age_ms": 1_000,
    "checkpoint_age_ms": 2_000,
    "free_interval_ms": 500,
    "free_patience_ms": 1_000,
    "sweep_interval_ms": 4_000,
}
LAST_FLUSH_S = 0.5


class Program:
    """A process of the machine, with its children."""

    def __init__(self, argv, log, env):
        self._log = log
        self.process = spawn(
            list(map(str, argv)), stdout=log, stderr=log, env=env, cwd=ROOT, start_new_session=True
        )

    @property
    def output(self):
        return self._log.read_text(errors="replace")

    def check_runs(self):
        assert self.process.poll() is None, f"{self.process.args} has ended: {self.output[-3000:]}"

    def is_ready(self):
        self.check_runs()
        return "ready: " in self.output

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Machine:
    """It must run in namespaces of its own, because it mounts disks and replaces the boot id."""

    def __init__(self, directory, file_system, seed, outer_namespace):
        assert os.getpid() == 1, "run it with `python -m tests.faults.power`"
        self.directory = directory
        self.random = random.Random(seed)
        self.history = History(directory / "history")
        self.settings, self.env = dict(SETTINGS), {}
        self.disks, self.cuts = [], 0
        self.losses = itertools.cycle(LOSSES)
        self._loss = next(self.losses)
        self._disk_options = file_system, outer_namespace
        self._programs, self._numbers = [], itertools.count()
        self._change_boot_id()
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        bind = ["mount", "--bind", directory / "boot_id", "/proc/sys/kernel/random/boot_id"]
        subprocess.run(bind, check=True)

    def _change_boot_id(self):
        """Recovery would otherwise take a cut for the crash of a process."""
        (self.directory / "boot_id").write_text(f"{uuid.uuid4()}\n")

    def always_lose(self, loss):
        """Choose what the drives lose in every cut. Call this before ``add_disk``."""
        self._loss, self.losses = loss, itertools.repeat(loss)

    def add_disk(self):
        disk = Disk(self.directory / f"disk-{len(self.disks)}", *self._disk_options)
        disk.mount(self._loss, self.random.random())
        self.disks.append(disk)
        return disk

    def _env(self):
        settings = ",".join(f"{name}={value}" for name, value in self.settings.items())
        return clean_env(
            WOODPECKER_TEST_SETTINGS=settings,
            WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES=str(16 << 20),
            **self.env,
        )

    def start(self, *argv):
        log = self.directory / f"{next(self._numbers):03}.log"
        self._programs.append(Program(argv, log, self._env()))
        return self._programs[-1]

    def start_load(self, module, *arguments):
        return self.start(sys.executable, "-m", module.__name__, self.history.path, *arguments)

    def start_server(self, store, *flags):
        return self.start(*COMMAND, "up", "--store", store, "--port", 7300, *flags)

    def wait_until_ready(self, *servers):
        wait_for(lambda: all(server.is_ready() for server in servers), "the servers to start")

    def wait_for_progress(self, kinds):
        """Wait until the history has new rows of each kind, so that no cut hits an idle load."""
        before = {kind: len(self.history.rows(kind)) for kind in kinds}

        def has_grown(kind):
            for program in self._programs:
                program.check_runs()
            return len(self.history.rows(kind)) > before[kind]

        for kind in kinds:
            wait_for(lambda kind=kind: has_grown(kind), f"the load to note {kind!r}")

    def command(self, store, *words, code=0):
        """Run a command of Woodpecker to its end, and return what it prints."""
        argv = [*COMMAND, "--store", *map(str, (store, *words))]
        done = subprocess.run(
            argv, env=self._env(), capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert done.returncode == code, (words, done.returncode, done.stdout, done.stderr)
        return done.stdout

    def kill(self):
        while self._programs:
            self._programs.pop().kill()

    def arm(self, flushes):
        """Have each drive lose its power just before a later flush."""
        for disk in self.disks:
            switch_off(disk.directory, flushes)

    def cut(self, *, flushes=0, unless=lambda: False):
        """Cut the power, at once or just before a later flush, and then boot the machine again."""
        if flushes:
            self.arm(flushes)
            wait_for(lambda: unless() or any(disk.is_off for disk in self.disks), "a flush")
            # Give the other drives the time to reach their flush, so that all have something to lose.
            deadline = time.monotonic() + LAST_FLUSH_S
            while not all(disk.is_off for disk in self.disks) and time.monotonic() < deadline:
                time.sleep(0.005)
        self.arm(0)
        for disk in self.disks:
            disk.fail()
        self.kill()
        lost = [disk.unmount() for disk in self.disks]
        self.cuts += 1
        print(f"cut {self.cuts}: cache {self._loss}, sectors changed: {lost}", flush=True)
        self._change_boot_id()
        self._loss = next(self.losses)
        for disk in self.disks:
            disk.mount(self._loss, self.random.random())


def page(path):
    """Return the status and the text of a page of the server whose ``--http`` has port 7400."""
    try:
        reply = build_opener(ProxyHandler({})).open(f"http://127.0.0.1:7400{path}", timeout=60)
    except HTTPError as error:
        reply = error
    with reply:
        return reply.status, reply.read().decode()
