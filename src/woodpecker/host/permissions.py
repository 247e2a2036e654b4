"""Whose new files and directories are: they fit the directory they are made in.

Several users may care for one store: that of a service, and root in a nightly job. What one of them made must not
stop the others. Only what is open is changed, never a name: whoever owns the directory could have put something else
there meanwhile.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path


def fit_in(made: int, directory: str | Path) -> None:
    """Give an open file just made in ``directory`` its owner, if we may, and its group's right to write.

    Never raises: whoever made it can use it anyway.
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
    """The same for a directory just made, which is empty.

    Whoever first uses a directory of the store calls this too: its maker may not have got so far.
    """
    with suppress(OSError):
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            with os.scandir(fd) as names:
                if next(names, None) is None:
                    fit_in(fd, os.path.dirname(path))
        finally:
            os.close(fd)
