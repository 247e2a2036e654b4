"""Gives new files and directories the owner and group permissions of their parent directory.

Several users may work on one store, such as a service account and root in a nightly job. What one
of them creates must not lock out the others. Changes go through open descriptors and never through
paths, because the directory's owner could have put something else at the path in the meantime.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path


def fit_in(made: int, directory: str | Path) -> None:
    """Give a new, open file the owner of ``directory``, if allowed, and its group write access.

    This never raises, because the creator can use the file either way.
    """
    with suppress(OSError):
        around, own = os.stat(directory), os.fstat(made)
        if os.geteuid() == 0 and (own.st_uid, own.st_gid) != (around.st_uid, around.st_gid):
            os.fchown(made, around.st_uid, around.st_gid)
            own = os.fstat(made)
        if around.st_mode & stat.S_IWGRP and own.st_gid == around.st_gid:
            rights = stat.S_IRGRP | stat.S_IWGRP
            if stat.S_ISDIR(own.st_mode):
                rights |= stat.S_IXGRP | around.st_mode & stat.S_ISGID
            if own.st_mode & rights != rights:
                os.fchmod(made, stat.S_IMODE(own.st_mode) | rights)


def fit_directory(path: str | Path) -> None:
    """Apply ``fit_in`` to a newly created directory, if it is still empty.

    The first user of a store's directory also calls this, in case its creator did not get that far.
    """
    with suppress(OSError):
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            with os.scandir(fd) as names:
                if next(names, None) is None:
                    fit_in(fd, os.path.dirname(path))
        finally:
            os.close(fd)
