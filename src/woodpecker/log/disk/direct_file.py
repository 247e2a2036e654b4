"""Aligned buffers, and files that bypass the page cache where the file system allows it.

With O_DIRECT, a write is followed by fdatasync because the disk has a cache of its own. Where
O_DIRECT is refused, the file is opened with O_DSYNC, so each buffered write is durable when it
returns. macOS has no O_DIRECT and its O_DSYNC stops at the drive's cache, so it always syncs.
"""

import errno
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from mmap import ACCESS_COPY, mmap
from pathlib import Path

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.permissions import FILE_MODE
from woodpecker.base.host.syncs import sync_file
from woodpecker.log.rules.file_rules import UNIT_BYTES
from woodpecker.log.rules.spares import may_overwrite

if sys.platform == "linux":
    import fcntl
    from mmap import MADV_HUGEPAGE

HUGE_BYTES = 2 << 20

ZEROS_BYTES = 1 << 20
FREE_STEP_BYTES, FREE_AT_ONCE_BYTES = 1 << 20, 5 << 20
_NO_FALLOCATE = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})
_AT_EMPTY_PATH, _STATX_DIOALIGN = 0x1000, 0x2000
_STX_DIO_OFFSET_ALIGN = 39  # The place of that field in struct statx, in words of 32 bits.

NO_ROOM = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


def make_buffer(size_bytes: int) -> mmap:
    """Return a new zeroed, page-aligned buffer. A large one uses huge pages.

    Direct reads into huge pages were measured to be twice as fast, and faulting in 4 MiB of small
    pages takes longer than filling them.
    """
    if size_bytes < HUGE_BYTES:
        return mmap(-1, size_bytes)
    buffer = mmap(-1, -(-size_bytes // HUGE_BYTES) * HUGE_BYTES, access=ACCESS_COPY)
    if sys.platform == "linux":
        with suppress(OSError):  # The kernel may not support huge pages.
            buffer.madvise(MADV_HUGEPAGE)
    return buffer


def set_direct(fd: int, *, on: bool) -> bool:
    """Turn O_DIRECT on or off for an open file, and return whether it is on. Raises: OSError."""
    if sys.platform == "linux":
        try:
            fcntl.fcntl(fd, fcntl.F_SETFL, os.O_DIRECT if on else 0)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        else:
            return on
    return False


def drop_cache(fd: int) -> None:
    """Remove a file's pages from the page cache. Only Linux can, which is why mode ``file`` needs it."""
    if sys.platform == "linux":
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def _takes_units(fd: int) -> bool:
    """Return whether direct I/O may use units, which a disk with larger sectors refuses."""
    # A sector is never larger than a block, so only file systems with large blocks are asked.
    return os.fstat(fd).st_blksize <= UNIT_BYTES or _direct_alignment(fd) <= UNIT_BYTES


def _direct_alignment(fd: int) -> int:
    """Return the alignment that direct I/O needs, or 0 if Linux does not say. Python has no statx."""
    import ctypes  # noqa: PLC0415  few processes need it

    statx, found = getattr(ctypes.CDLL(None), "statx", None), (ctypes.c_uint32 * 64)()
    if statx is None or statx(fd, b"", _AT_EMPTY_PATH, _STATX_DIOALIGN, found):
        return 0
    return int(found[_STX_DIO_OFFSET_ALIGN])


class DataFile:
    """An open data file. With direct I/O, offsets and sizes are multiples of ``UNIT_BYTES``."""

    __slots__ = ("fd", "is_direct", "path")

    def __init__(self, fd: int, path: Path, *, is_direct: bool) -> None:
        self.fd = fd
        self.path = path
        self.is_direct = is_direct

    @classmethod
    def open(
        cls, path: Path, flags: int, *, direct: bool = True, mode: int = FILE_MODE
    ) -> DataFile:
        """Open a file, with O_DIRECT if ``direct`` is set and the file system supports it.

        ``mode`` applies if the file is created.

        Raises: OSError.
        """
        flags |= os.O_CLOEXEC
        if sys.platform == "linux" and direct:
            try:
                fd = os.open(path, flags | os.O_DIRECT, mode)
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
            else:
                if _takes_units(fd):
                    return cls(fd, path, is_direct=True)
                os.close(fd)
            flags &= ~os.O_EXCL  # Linux creates the file before it refuses O_DIRECT.
        return cls(os.open(path, flags | os.O_DSYNC, mode), path, is_direct=False)

    @classmethod
    def open_to_overwrite(cls, path: Path) -> DataFile | None:
        """Open a renamed file for reuse [L31].

        If anybody may still see its old contents, delete it and return None.

        Raises: OSError.
        """
        with suppress(OSError):
            file = cls.open(path, os.O_RDWR | os.O_NOFOLLOW)
            names = os.fstat(file.fd).st_nlink
            if may_overwrite(names=names, is_open_elsewhere=file.is_open_elsewhere()):
                # Otherwise each direct write has to drop pages that readers left in the cache.
                drop_cache(file.fd)
                return file
            file.close()
        path.unlink(missing_ok=True)
        return None

    @property
    def size(self) -> int:
        return os.fstat(self.fd).st_size

    def allocate(self, start: int, end: int) -> None:
        """Allocate the range [start, end), which must hold no data yet. Raises: OSError.

        macOS, ext2, ext3 and jfs have no fallocate, so this writes zeros there. Linux's C library
        would write one byte to each block, which O_DIRECT refuses.
        """
        if sys.platform == "linux":
            try:
                os.posix_fallocate(self.fd, start, end - start)
                return
            except OSError as error:
                if error.errno not in _NO_FALLOCATE:
                    raise
        zeros = memoryview(make_buffer(ZEROS_BYTES))
        for offset in range(start, end, ZEROS_BYTES):
            self.write(zeros[: end - offset], offset)

    def write(self, data: memoryview, offset: int) -> None:
        """Write all of ``data``. It is durable only after ``sync``. Raises: OSError."""
        while data:
            count = os.pwrite(self.fd, data, offset)
            if count == len(data):
                return
            done = count - count % UNIT_BYTES  # After a short write, continue from a unit boundary.
            if done <= 0:
                raise OSError(errno.EIO, f"the file system wrote {count} bytes only")
            data, offset = data[done:], offset + done

    def sync(self) -> None:
        """Make everything written so far durable.

        Raises: OSError. Never retry after it, because the data may be lost.
        """
        if self.is_direct or sys.platform != "linux":
            sync_file(self.fd, data_only=True)

    def read(self, into: memoryview, offset: int) -> int:
        """Fill ``into`` from ``offset``.

        The count returned is short only at the end of the file.
        """
        done = 0
        while done < len(into):
            count = os.preadv(self.fd, [into[done:]], offset + done)
            if count <= 0:
                break
            done += count
            if self.is_direct and count % UNIT_BYTES:
                break  # This is the end of the file, and a direct read cannot continue unaligned.
        return done

    def drop_cache(self) -> None:
        """Make the next reads come from the disk."""
        if not self.is_direct:
            drop_cache(self.fd)

    def is_open_elsewhere(self) -> bool:
        """Return whether any process may have the file open or mapped besides this descriptor.

        Linux grants a write lease only if none has.
        """
        if sys.platform == "linux":
            with suppress(OSError):
                # Opening the file during the lease signals us, and the default SIGIO would kill us.
                fcntl.fcntl(self.fd, fcntl.F_SETSIG, signal.SIGURG)
                fcntl.fcntl(self.fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
                fcntl.fcntl(self.fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
                return False
        return True

    def reopen(self) -> None:
        """Open the same file again after ``close``. Raises: OSError."""
        self.fd = DataFile.open(self.path, os.O_RDWR, direct=self.is_direct).fd

    @property
    def is_open(self) -> bool:
        return self.fd >= 0

    def close(self) -> None:
        fd, self.fd = self.fd, -1
        os.close(fd)


def delete_in_steps(path: Path, before_step: Callable[[], None] = lambda: None) -> None:
    """Delete a file, and free the space of a large one a little at a time. Raises: OSError.

    A disk that discards a whole segment at once holds up every sync for a tenth of a second. A
    file that anybody may still read is only unlinked [L31]. ``before_step`` may raise to stop it.
    """
    file = None
    with suppress(OSError):
        if sys.platform == "linux" and path.lstat().st_size > FREE_AT_ONCE_BYTES:
            file = DataFile(os.open(path, os.O_RDWR | os.O_NOFOLLOW), path, is_direct=False)
    try:
        before_step()
        path.unlink()
        if file is not None:
            _shrink_if_unused(file, before_step)
    finally:
        if file is not None:
            file.close()


def _shrink_if_unused(file: DataFile, before_step: Callable[[], None]) -> None:
    # A crash must not bring the name back with half of the contents.
    sync_directory(file.path.parent)
    # Closing the file frees whatever is left.
    with suppress(OSError):
        if os.fstat(file.fd).st_nlink == 0 and not file.is_open_elsewhere():
            for size_bytes in range(file.size - FREE_STEP_BYTES, 0, -FREE_STEP_BYTES):
                before_step()
                os.ftruncate(file.fd, size_bytes)
