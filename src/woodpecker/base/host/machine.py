"""Measures the resource use of processes and the machine: CPU time, memory, descriptors, load."""

import os
import sys
import sysconfig
import time
from contextlib import suppress
from pathlib import Path

if sys.platform != "win32":
    import resource

_PROC = Path("/proc")
_MACOS_OPEN_MAX = 10_240
OWN = "self"


def now() -> float:
    """Return monotonic seconds from a clock that all processes on this machine share."""
    return time.monotonic()


def cpu_seconds() -> float:
    """Return the CPU time that all threads of this process have used."""
    return time.process_time()


def cpu_seconds_of(pid: int) -> float:
    """Return the CPU time that another process has used, or 0 if the system does not report it."""
    return sum(user_and_kernel_seconds(pid))


def user_and_kernel_seconds(pid: int) -> tuple[float, float]:
    """Return a process's user and kernel CPU time, or zeros if the system does not report them."""
    if not (fields := _stat(pid)):
        return 0.0, 0.0
    ticks = os.sysconf("SC_CLK_TCK")
    return int(fields[11]) / ticks, int(fields[12]) / ticks


def page_faults_of(pid: int) -> int:
    """Return a process's minor page faults, or 0 if the system does not report them."""
    return int(fields[7]) if (fields := _stat(pid)) else 0


def family_of(pid: int) -> list[int]:
    """Return a process and its descendants, as far as the system reports them."""
    stats = {int(path.name): _stat(int(path.name)) for path in _PROC.glob("[0-9]*")}
    family, newest = [], [pid]
    while newest:
        family += newest
        newest = [child for child, fields in stats.items() if fields and int(fields[1]) in newest]
    return family


def disk_bytes_of(pid: int) -> tuple[int, int]:
    """Return what a process has written to disks and read from them, or zeros if that is unknown."""
    try:
        lines = (_PROC / str(pid) / "io").read_text().splitlines()
    except OSError:
        return 0, 0
    counts = dict(line.split(": ") for line in lines)
    return int(counts["write_bytes"]), int(counts["read_bytes"])


def stolen_seconds() -> float:
    """Return the CPU time that the host has withheld from this virtual machine, or 0."""
    try:
        fields = (_PROC / "stat").read_text().partition("\n")[0].split()
    except OSError:
        return 0.0
    return int(fields[8]) / os.sysconf("SC_CLK_TCK")


def usable_cores(root: Path = Path("/")) -> int:
    """Return how many cores this process may keep busy, given its affinity and its container."""
    cores = (
        len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    )
    # Without a limit the quota is "max".
    with suppress(OSError, ValueError):
        quota_us, period_us = map(int, (root / "sys/fs/cgroup/cpu.max").read_text().split())
        cores = min(cores, quota_us // period_us)
    return max(1, cores)


def interpreter_build() -> str:
    """Return ``optimised`` if Python was built with profile-guided optimisation, else ``plain``.

    Plain builds are about a fifth slower. Distributions do not record the option in their build
    settings, but they link an optimised interpreter without the shared libpython.
    """
    says_so = "--enable-optimizations" in str(sysconfig.get_config_var("CONFIG_ARGS"))
    try:
        is_linked = "/libpython3" in (_PROC / OWN / "maps").read_text()
    except OSError:
        is_linked = True
    return "optimised" if says_so or not is_linked else "plain"


def load_average() -> tuple[float, float, float]:
    """Return the load averages over 1, 5 and 15 minutes."""
    return os.getloadavg()


def forget_peak(pid: int | str = OWN) -> None:
    """Reset the value of ``peak_rss_mb``, if the system allows it."""
    with suppress(OSError):
        (_PROC / str(pid) / "clear_refs").write_text("5")


def peak_rss_mb(pid: int | str = OWN) -> float:
    """Return the peak resident memory since ``forget_peak``, in units of 10^6 bytes."""
    value = _status(pid, "VmHWM")
    if value or pid != OWN:
        return value
    unit_bytes = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes / 1e6


def rss_mb(pid: int | str = OWN) -> float:
    """Return the current resident memory, in units of 10^6 bytes."""
    return _status(pid, "VmRSS")


def open_descriptors(pid: int | str = OWN) -> int:
    """Return the number of open file descriptors, or 0 if the system does not report it."""
    try:
        return len(os.listdir(_PROC / str(pid) / "fd"))
    except OSError:
        return 0


def open_files_limit() -> int:
    """Return how many files this process may have open."""
    if sys.platform == "win32" or resource.getrlimit(resource.RLIMIT_NOFILE)[0] < 0:
        return sys.maxsize
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_open_files_limit() -> None:
    """Allow as many open files as the system does. Linux often starts with 1,024 and macOS with 256."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS reports no hard limit, but some versions refuse more than their OPEN_MAX.
    for wanted in (hard, max(soft, _MACOS_OPEN_MAX)):
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def boot_id() -> str:
    """Return 32 hex digits that identify this boot of Linux. Raises: OSError.

    Other systems get zeros. They write no segments of mode ``file``, so any that they find are from
    another boot.
    """
    if sys.platform != "linux":
        return "0" * 32
    return (_PROC / "sys/kernel/random/boot_id").read_text().strip().replace("-", "")


def _stat(pid: int) -> list[str]:
    try:
        return (_PROC / str(pid) / "stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []


def _status(pid: int | str, name: str) -> float:
    with suppress(OSError):
        for line in (_PROC / str(pid) / "status").read_text().splitlines():
            if line.startswith(f"{name}:"):
                return int(line.split()[1]) * 1024 / 1e6
    return 0.0
