"""A real limit on the memory or CPU time of a server and its children, and their peak memory."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

import psutil

# A short period resembles a slow core, whereas the usual 100 ms would cause pauses.
PERIOD_US = 10_000


def _files(limit_bytes, cores):
    """Return the files with the limit, by their controller. Version 2 of cgroups names none."""
    if cores is None:
        return {"memory": {"memory.limit_in_bytes": limit_bytes}, "": {"memory.max": limit_bytes}}
    quota_us = round(cores * PERIOD_US)
    first = {"cpu.cfs_period_us": PERIOD_US, "cpu.cfs_quota_us": quota_us}
    return {"cpu": first, "cpu,cpuacct": first, "": {"cpu.max": f"{quota_us} {PERIOD_US}"}}


class Limit:
    """A new cgroup inside that of this process, so that the limits around it still apply.

    Attributes:
        group: None if no cgroup can be made.
        peak_bytes: the most memory that was seen, apart from files that the kernel can drop.
    """

    def __init__(self, limit_bytes=None, name="member", *, cores=None):
        self.group, self.peak_bytes, files = None, 0, _files(limit_bytes, cores)
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            parent = Path("/sys/fs/cgroup", controllers, path.lstrip("/"))
            if self.group or controllers not in files or not (parent / "cgroup.procs").exists():
                continue
            self.group = parent / f"woodpecker-{os.getpid()}-{name}"
            try:
                self.group.mkdir()
                for file, value in files[controllers].items():
                    (self.group / file).write_text(str(value))
            except OSError:
                with suppress(OSError):
                    self.group.rmdir()
                self.group = None

    def around(self, program):
        """Return a command that runs ``program`` under the limit."""
        if self.group is None:
            return program
        return ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(self.group), *program]

    async def follow(self, processes):
        """Keep ``peak_bytes`` up to date. Raises: AssertionError: a process has ended."""
        while True:
            assert all(map(_is_alive, processes)), "the member or its journal was killed"
            sizes = [one.memory_info() for one in processes]
            self.peak_bytes = max(self.peak_bytes, sum(one.rss - one.shared for one in sizes))
            await asyncio.sleep(0.02)

    async def remove(self):
        """Remove the cgroup, once its killed processes have left it."""
        for _ in range(300):
            if self.group is None or not self.group.exists():
                return
            with suppress(OSError):
                self.group.rmdir()
            await asyncio.sleep(0.1)
        raise TimeoutError(f"{self.group} still has processes")


def _is_alive(process):
    return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
