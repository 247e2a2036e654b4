"""What the development cluster, the benchmarks and the tests need to start a child process."""

import ctypes
import sys
from collections.abc import Mapping

WOODPECKER = (sys.executable, "-m", "woodpecker")

_PR_SET_PDEATHSIG = 1  # linux/prctl.h


def as_arguments(flags: Mapping[str, str | None]) -> list[str]:
    """Return ``--name value`` for each flag that has a value."""
    return [word for name, value in flags.items() if value for word in (f"--{name}", value)]


def signal_when_orphaned(number: int) -> None:
    """Have Linux send this process a signal when its parent ends. Call it in ``preexec_fn``."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, number)
