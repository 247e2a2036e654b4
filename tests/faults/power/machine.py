"""The disks of a run, whose power a scenario can cut.

Killing a process cannot find a missing sync, because the kernel keeps what the process wrote. These
disks are real file systems on loop devices, on top of a simulated drive with a volatile cache. A cut
stops the drives, which then lose, tear or keep their unflushed writes, and changes the boot id. The
histories and logs are on another disk.
"""

import asyncio
import itertools
import os
import shutil
import subprocess
import sys
import time
import uuid
from functools import wraps

from tests.faults import namespaces
from tests.faults.power.disk import Disk, switch_off
from tests.faults.power.drive import LOSSES
from tests.kit.rig.cluster import BUSY, Cluster
from tests.kit.rig.command import flag, scenario

from woodpecker.testing.servers.process import Host

PACKAGES = {"ext4": "e2fsprogs", "xfs": "xfsprogs", "btrfs": "btrfs-progs"}
FILE_SYSTEM = flag("--file-system", "ext4", choices=list(PACKAGES))
# Archiving, checkpoints and the reuse of files all happen within the few seconds between cuts.
SETTINGS = BUSY | {"checkpoint_age_ms": 2_000, "sweep_interval_ms": 4_000}
SMALL_JOURNAL = {"WOODPECKER_LOGSTORE_JOURNAL_FILE_BYTES": str(16 << 20)}
LAST_FLUSH_S, POLL_S = 0.5, 0.02


def why_not(file_system="ext4"):
    if sys.platform != "linux" or os.geteuid() != 0:
        return "cutting the power needs root on Linux"
    if not all(map(os.path.exists, ("/dev/fuse", "/dev/loop-control"))):
        return "cutting the power needs /dev/fuse and loop devices"
    for program, package in ((f"mkfs.{file_system}", PACKAGES[file_system]), ("ip", "iproute2")):
        if shutil.which(program) is None:
            return f"needs {program}: apt install {package}"
    return None


def on_a_machine(*flags, **options):
    """Register ``async def function(run, machine, **flags)`` as a scenario."""

    def register(function):
        @scenario(FILE_SYSTEM, *flags, why_not=why_not, launcher=namespaces.launch, **options)
        @wraps(function)
        async def play(run, file_system, **given):
            await function(run, Machine(run, file_system), **given)

        return function

    return register


class Machine:
    """A cut kills all clusters and loads of the run, and the other ``programs``."""

    def __init__(self, run, file_system):
        assert os.getpid() == 1, "it mounts disks and replaces the boot id, so it needs namespaces"
        self._run, self._file_system = run, file_system
        self.disks, self.programs, self.cuts = [], [], 0
        self._losses = itertools.cycle(LOSSES)
        self._loss = next(self._losses)
        self._change_boot_id()
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        bind = ["mount", "--bind", run.directory / "boot_id", "/proc/sys/kernel/random/boot_id"]
        subprocess.run(bind, check=True)
        run.env |= SMALL_JOURNAL
        run.stack.callback(self._unmount)

    def _change_boot_id(self):
        """Recovery would otherwise take a cut for the crash of a process."""
        (self._run.directory / "boot_id").write_text(f"{uuid.uuid4()}\n")

    def _unmount(self):
        # After a failure, files may still be open. The mounts then end with the namespace.
        if self._run.report.is_good:
            for disk in self.disks:
                disk.unmount()

    def always_lose(self, loss):
        """Choose what the drives lose in every cut. Call this before ``add_disk``."""
        self._loss, self._losses = loss, itertools.repeat(loss)

    def add_disk(self):
        directory = self._run.directory / f"disk-{len(self.disks)}"
        disk = Disk(directory, self._file_system, namespaces.outer_mounts())
        disk.mount(self._loss, self._run.rng.random())
        self.disks.append(disk)
        return disk

    def host(self, number):
        """Return an address on this namespace's loopback device that does not look like one.

        After a reboot, a member at 127.0.0.1 waits up to a minute to see if it still runs elsewhere.
        """
        address = f"10.9.0.{number}"
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
        return Host(address=address, is_tied=True)

    def server(self, store, **options):
        """Return a cluster of one server, which has not been started."""
        cluster = Cluster(self._run, store, **{"is_alone": True, "settings": SETTINGS} | options)
        cluster.add()
        return cluster

    @property
    def is_off(self):
        return any(disk.is_off for disk in self.disks)

    async def cut(self, *, flushes=0, at_once_if=None):
        """Cut the power, at once or just before a later flush, and then boot the machine again."""
        run = self._run
        if not self.is_off:
            self.check_processes()
        for disk in self.disks:
            switch_off(disk.directory, flushes)
        await run.until(
            lambda: self.is_off or (at_once_if and at_once_if()), "a flush", poll_s=POLL_S
        )
        # Give the other drives the time to reach their flush, so that all have something to lose.
        deadline = time.monotonic() + LAST_FLUSH_S
        while not all(disk.is_off for disk in self.disks) and time.monotonic() < deadline:
            await asyncio.sleep(POLL_S)
        for disk in self.disks:
            switch_off(disk.directory)
        for disk in self.disks:
            disk.fail()
        await asyncio.gather(*(one.kill() for one in (*run.loads, *self.programs, *run.clusters)))
        self.cuts += 1
        self._forget_errors()
        run.struck("power cuts")
        run.say(f"  cache {self._loss}, sectors changed: {[one.unmount() for one in self.disks]}")
        self._change_boot_id()
        self._loss = next(self._losses)
        for disk in self.disks:
            disk.mount(self._loss, run.rng.random())

    def check_processes(self):
        """Fail the run if a member has crashed or a client has given up."""
        errors = [text for cluster in self._run.clusters for text in cluster.crashes()]
        errors += [row for load in self._run.loads for row in load.history.rows("error")]
        self._run.check(not errors, f"nothing fails while the disks work: {errors}", "errors")

    def _forget_errors(self):
        """Processes outlive their disks for a moment. Of that time, only acknowledgements count."""
        for member in (one for cluster in self._run.clusters for one in cluster.members):
            member.deaths = 0
            if member.log_file.exists():
                member.log_file.rename(member.data_dir / f"before-cut-{self.cuts}.log")
        for path in (load.history.path for load in self._run.loads):
            # Both kinds have the same length, because the history remembers how far it has read.
            path.write_bytes(path.read_bytes().replace(b'\t["error"', b'\t["dying"'))
