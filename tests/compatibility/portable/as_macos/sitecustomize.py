"""Makes Linux look like macOS to every Python that has this directory in its PYTHONPATH.

This finds calls that macOS lacks and syncs that are too weak there. It says nothing about APFS.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import selectors
import socket
import sys
import types

MISSING = {
    os: "O_DIRECT O_TMPFILE O_PATH O_NOATIME fdatasync posix_fallocate posix_fadvise memfd_create "
    "POSIX_FADV_DONTNEED sched_getaffinity pidfd_open eventfd pipe2 RWF_DSYNC copy_file_range "
    "getxattr setxattr listxattr removexattr",
    fcntl: "F_SETSIG F_SETLEASE F_SETPIPE_SZ",
    mmap: "MADV_HUGEPAGE MAP_POPULATE",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK",
    selectors.select: "epoll",
}
MISSING_IN_LIBC = ("inotify_", "prctl", "memfd_create", "setns")
MISSING_FILES = ("/proc/", "/sys/", "/etc/machine-id")


def is_ours(frame):
    return frame.f_globals.get("__name__", "").startswith(("woodpecker", "tests.", "__main__"))


class System(types.ModuleType):
    def __new__(cls, *args):
        # Importing calls `type(sys)`, and the method below would hide `platform.platform`.
        return types.ModuleType(*args)

    # A property would not do: once code is warm, Python reads a module's dictionary directly.
    def __getattribute__(self, name):
        # Libraries must still load their binaries for Linux.
        if name == "platform" and is_ours(sys._getframe(1)):
            return "darwin"
        return super().__getattribute__(name)


def control(fd, command, *args, real=fcntl.fcntl, sync=os.fsync):
    return sync(fd) if command == fcntl.F_FULLFSYNC else real(fd, command, *args)


def weak_sync(fd):
    raise AssertionError("on macOS, fsync leaves the data in the drive's cache")


def find_in_library(library, name, real=ctypes.CDLL.__getattr__):
    if name.startswith(MISSING_IN_LIBC):
        raise AttributeError(name)
    return real(library, name)


def hide_files(event, args):
    if event in ("open", "os.listdir") and str(args[0]).startswith(MISSING_FILES):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(args[0]))


for module, names in MISSING.items():
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # as Python defines it where `sched_getaffinity` is missing
sys.__class__ = System
fcntl.F_FULLFSYNC, fcntl.fcntl, os.fsync = 51, control, weak_sync
ctypes.CDLL.__getattr__ = find_in_library
sys.addaudithook(hide_files)
