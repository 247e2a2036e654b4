"""How much memory this process has, and the part of it that wide windows to a bucket share."""

import os
import re
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from weakref import WeakKeyDictionary

WINDOWS_SHARE, WINDOWS_MOST_BYTES = 1 / 8, 1 << 30
# Each limit has a file, and a label within it. A container cannot see the groups above its own,
# such as an ECS task's, but version 1 reports their limit among its statistics.
_V1_LIMITS = ("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit")
_V2_LIMITS = ("memory.max", ""), ("memory.high", "")


def available_bytes(root: Path = Path("/")) -> int:
    """Memory of the container or service that this process is in, else of the machine."""
    return min([_machine_bytes(), *_limits(root)])


def _machine_bytes() -> int:
    if sys.platform == "win32":
        import ctypes  # noqa: PLC0415  no other system should spend time on loading it

        # MEMORYSTATUSEX has 64 bytes. It begins with that size, and has the total at byte 8.
        status = (ctypes.c_uint64 * 8)(64)
        ctypes.windll.kernel32.GlobalMemoryStatusEx(status)
        return int(status[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _limits(root: Path) -> Iterator[int]:
    """Of all control groups that this process is in: of version 2, then of version 1."""
    try:
        groups = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for _, controllers, path in (line.split(":", 2) for line in groups):
        if controllers and "memory" not in controllers.split(","):
            continue
        mount = root / "sys/fs/cgroup" / controllers
        # In a container the path may be the machine's, and the mount show the container's group alone.
        for group in (mount, *(mount / part for part in _ways(path))):
            for name, label in _V1_LIMITS if controllers else _V2_LIMITS:
                try:
                    text = (group / name).read_text()
                except OSError:
                    continue
                yield from map(int, re.findall(rf"(?m)^{label}\s*(\d+)\s*$", text))


def _ways(path: str) -> Iterator[Path]:
    here = Path(path.lstrip("/"))
    yield here
    yield from here.parents


class Budget:
    """Memory that writers, readers and sealing borrow when a distant bucket needs a wide window.

    Each of them works without a loan too, so nobody ever waits for the budget. Any thread may use it.

    Attributes:
        limit_bytes: None until the first loan, which sets it from the memory that is available.
            A server sets it to a part of its own budget.
    """

    def __init__(self, limit_bytes: int | None = None) -> None:
        self.limit_bytes = limit_bytes
        # A loan ends with its holder, even if the holder's event loop was simply dropped.
        self._loans: WeakKeyDictionary[Loan, tuple[int, int]] = WeakKeyDictionary()
        self._lock = threading.Lock()

    @property
    def lent_bytes(self) -> int:
        """The sum of all loans."""
        with self._lock:
            return sum(granted for _, granted in self._loans.values())

    def lend(self, loan: Loan, wanted_bytes: int) -> int:
        """Replace a loan, and return its new size.

        When the others want more than is left, it shrinks to an equal share.
        """
        if self.limit_bytes is None:
            self.limit_bytes = min(WINDOWS_MOST_BYTES, int(available_bytes() * WINDOWS_SHARE))
        if (limit := self.limit_bytes) == sys.maxsize:
            return wanted_bytes
        with self._lock:
            self._loans.pop(loan, None)
            if not wanted_bytes:
                return 0
            others = list(self._loans.values())
            share = max(limit // (len(others) + 1), limit - sum(wanted for wanted, _ in others))
            free = limit - sum(granted for _, granted in others)
            size_bytes = max(0, min(wanted_bytes, share, free))
            self._loans[loan] = wanted_bytes, size_bytes
            return size_bytes

    def forget(self) -> None:
        """Start afresh in a forked child, where the holders of the loans and of the lock do not run."""
        self._loans, self._lock = WeakKeyDictionary(), threading.Lock()


WINDOWS = Budget()
# The usual windows of readers. Only a server, which has many readers, sets a limit for them.
READ_AHEAD = Budget(sys.maxsize)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=WINDOWS.forget)
    os.register_at_fork(after_in_child=READ_AHEAD.forget)


class Loan:
    """What one holder has borrowed from a budget, by default the one of this process."""

    def __init__(self, budget: Budget = WINDOWS) -> None:
        self._budget = budget
        self._wanted_bytes = 0

    def resize(self, wanted_bytes: int) -> int:
        """Ask for ``wanted_bytes`` in all, or give everything back with 0. Return what is granted."""
        if not wanted_bytes and not self._wanted_bytes:
            return 0
        self._wanted_bytes = wanted_bytes
        return self._budget.lend(self, wanted_bytes)
