"""A real file system on a loop device, on top of the drive of ``drive.py``."""

import fcntl
import os
import select
import signal
import struct
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from tests.faults.power import drive
from tests.processes import spawn

# The medium is sparse. Woodpecker reuses its files only while 4 GiB are free.
MEDIUM_BYTES = 6 << 30
# ext4 and XFS share this ioctl. With this flag, it stops a file system without flushing anything.
SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
PATIENCE_S = 180


def wait_for(condition, what):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.02)


def switch_off(directory, flushes=0):
    """Cut the power of the disk in ``directory``, at once or just before a later flush."""
    Path(directory, "switch").write_text(f"{flushes}\n")


class ForeignMount(Exception):
    """A path is not on the loop device that this disk has made."""


class Disk:
    """A formatted disk, which is mounted at ``path`` between ``mount`` and ``unmount``."""

    def __init__(self, directory, file_system, outer_namespace):
        self.directory, self.path = directory, directory / "mount"
        self._file_system, self._outer_namespace = file_system, outer_namespace
        self._drive = self._root = None
        self._is_off = False
        self.path.mkdir(parents=True)
        (directory / "drive").touch()
        os.mkfifo(directory / "switch")
        with open(directory / "medium", "wb") as medium:
            medium.truncate(MEDIUM_BYTES)
        mkfs = [f"mkfs.{file_system}", "-q", directory / "medium"]
        subprocess.run(mkfs, check=True, stdout=subprocess.DEVNULL)

    def mount(self, loss, seed):
        """Mount it on a drive that will lose its cache in the given way."""
        arguments = map(str, (self.directory, loss, seed, self._outer_namespace))
        argv = [sys.executable, "-I", "-S", drive.__file__, *arguments]
        self._drive = spawn(argv, bufsize=0, pass_fds=[self._outer_namespace])
        assert self._drive.stdout.readline() == b"on\n"
        self._is_off = False
        # The kernel frees this loop device when the file system is unmounted.
        mount = [
            "mount",
            "-t",
            self._file_system,
            "-o",
            "loop",
            self.directory / "drive",
            self.path,
        ]
        subprocess.run(mount, check=True)
        self._root = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)

    @property
    def is_off(self):
        if not self._is_off and select.select([self._drive.stdout], [], [], 0)[0]:
            assert self._drive.stdout.readline() == b"off\n"
            self._is_off = True
        return self._is_off

    def hang(self):
        """Leave every request to the drive unanswered until ``resume``."""
        self._drive.send_signal(signal.SIGSTOP)

    def resume(self):
        self._drive.send_signal(signal.SIGCONT)

    def fail(self):
        """Stop the drive and then the file system, so that even cached pages cannot be used."""
        # The drive goes first, because ext4 flushes it when it shuts down.
        switch_off(self.directory)
        wait_for(lambda: self.is_off, "the drive to stop")
        # Most kernels cannot shut btrfs down. It turns read-only at its first failed write.
        if self._file_system != "btrfs":
            self.shut_down(self._root)

    def shut_down(self, fd):
        """Shut down the file system of ``fd``. Raises: ForeignMount, before anything is done."""
        try:
            device = os.fstat(fd).st_dev
        except OSError:
            # XFS shuts itself down when it cannot write its log, and then refuses every call.
            return
        loop = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        if not loop.exists() or loop.read_text().strip() != str(self.directory / "drive"):
            raise ForeignMount(f"{os.readlink(f'/proc/self/fd/{fd}')} is not on {self.directory}")
        with suppress(OSError):
            fcntl.ioctl(fd, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))

    def unmount(self):
        """Unmount it, and return how many sectors the drive has lost."""
        os.close(self._root)
        for path in (self.path, self.directory / "drive"):
            # Killed processes and the loop device let go a moment later.
            wait_for(lambda path=path: _unmounts(path), f"{path} to be free")
        output, _ = self._drive.communicate(timeout=PATIENCE_S)
        return int(output.split()[-1])


def _unmounts(path):
    return subprocess.run(["umount", "-c", path], capture_output=True, check=False).returncode == 0
