"""A locked file that shows others on this machine whether its process is still running."""

import logging
import os
from contextlib import suppress
from pathlib import Path

from woodpecker.base.host.locks import try_lock
from woodpecker.base.runtime.forks import refuse_after_fork

_log = logging.getLogger("woodpecker")


class LifeLock:
    """A file that one process locks for as long as it runs. The system unlocks it after a crash.

    No method raises. Where the file cannot be created or locked, others simply learn nothing.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fd: int | None = None

    def hold(self) -> None:
        """Create and lock the file. A second call has no effect."""
        if self._fd is not None or os.name != "posix":
            return
        try:
            self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
            is_locked = try_lock(self._fd)
        except OSError as error:
            _log.debug("%s cannot be locked: %s", self._path, error)
            is_locked = False
        if is_locked:
            refuse_after_fork(self)
        elif self._fd is not None:
            # An unlocked file would say that this process has crashed.
            self.remove()

    def is_held(self) -> bool | None:
        """Return whether the file's process is running, or None if this machine cannot tell."""
        if os.name != "posix":
            return None
        try:
            with self._path.open("r+b") as file:
                return not try_lock(file.fileno())
        except OSError:
            return None

    def remove(self) -> None:
        """Delete the file, and release the lock if this process holds it."""
        with suppress(OSError):
            self._path.unlink()
        self.on_fork()

    def on_fork(self) -> None:
        """Close the file, because a child that outlives its parent must not keep it locked."""
        fd, self._fd = self._fd, None
        if fd is not None:
            os.close(fd)
