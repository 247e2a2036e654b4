"""The one function that makes a file durable. A test checks that no other code syncs by itself."""

import errno
import os
import sys

if sys.platform == "darwin":
    import fcntl

# The file systems of macOS differ in how they say that they lack F_FULLFSYNC.
_UNSUPPORTED = frozenset({errno.ENOTSUP, errno.EINVAL, errno.ENOTTY})


class NoFullSync(OSError):
    """The file system cannot make anything durable, so trying again does not help."""


def sync_file(fd: int, *, data_only: bool = False) -> None:
    """Make an open file or directory survive a power failure.

    On macOS, ``fsync`` leaves the data in the drive's cache, so it is not even used as a fallback.

    Args:
        data_only: the file's times and permissions need not be durable, only its contents and size.

    Raises: OSError. Never retry after it, because the data may be lost.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
            raise NoFullSync(
                errno.ENOTSUP,
                "this file system lacks F_FULLFSYNC, so a power failure could lose what is written "
                "to it: choose a directory on a local disk",
            ) from error
    elif sys.platform != "win32" and data_only:
        os.fdatasync(fd)
    else:
        os.fsync(fd)
