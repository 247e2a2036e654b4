"""Room kept on a disk for changes of metadata: without any, nothing can be deleted on a full disk. Blocks."""

import os
import threading
from collections.abc import Callable
from pathlib import Path

from woodpecker.base.host.permissions import FILE_MODE, fit_in
from woodpecker.log.disk.direct_file import NO_ROOM, DataFile

RESERVE_BYTES = 1 << 20
ROOMY = 8  # a disk that has less than so many times as much free is left alone
BLOCK_BYTES = 4096


class DiskReserve:
    """A file that holds the room. Any number of processes may keep and spend it.

    Args:
        other: another reserve on the same disk, which is borrowed if this one was never made.
    """

    def __init__(self, path: Path, other: Path | None = None) -> None:
        self._other = None if other is None else DiskReserve(other)
        self._path = path
        self.is_kept = False  # all of it, as far as this process knows
        self._lock = threading.Lock()

    def lend_to[T](self, write: Callable[[], T]) -> T:
        """Call ``write``, and once more with the reserve's room if the disk is full.

        What remains is taken back at once, before bulk data can use it. Any thread may call this.
        """
        try:
            written = write()
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            with self._lock:
                lender = self
                if not self.spend() and self._other is not None and self._other.spend():
                    lender = self._other
                try:
                    return write()
                finally:
                    lender.keep()
        if not self.is_kept:
            with self._lock:
                self.keep()
        return written

    def keep(self) -> None:
        """Have it if the disk has room enough; once it was spent, whatever is left of it. Never raises."""
        try:
            was_there = self._path.exists()
            free = self._free_bytes()
            if not was_there and free < ROOMY * RESERVE_BYTES:
                return
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        except OSError:
            return
        fit_in(fd, self._path.parent)
        try:
            # A copy of the file may have holes.
            missing = RESERVE_BYTES - os.fstat(fd).st_blocks * 512
            size = RESERVE_BYTES - max(0, missing - free)
            if missing > 0 and size >= BLOCK_BYTES:
                DataFile(fd, self._path, is_direct=False).allocate(0, size - size % BLOCK_BYTES)
            self.is_kept = missing <= free
        except OSError:
            return
        finally:
            # NFS may report only now that there was no room.
            try:
                os.close(fd)
            except OSError:
                self.is_kept = False

    def spend(self) -> bool:
        """Give the room back to the disk. False: the disk is not full, or nothing was kept."""
        self.is_kept = False
        try:
            if self._free_bytes() >= RESERVE_BYTES or not self._path.stat().st_blocks:
                return False
            os.truncate(self._path, 0)
        except OSError:
            return False
        return True

    def _free_bytes(self) -> int:
        found = os.statvfs(self._path.parent)
        return found.f_bavail * found.f_frsize
