"""Locks on whole files, which end with the process that holds them. Windows never takes one."""

from __future__ import annotations

import sys

if sys.platform != "win32":
    import fcntl


def try_lock(fd: int) -> bool:
    """Lock a file, or return False if it is locked already. Raises: OSError."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlock(fd: int) -> None:
    """Release the lock on a file. Raises: OSError."""
    fcntl.flock(fd, fcntl.LOCK_UN)
