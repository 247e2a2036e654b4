"""Keeps what Woodpecker creates closed to other users, and open to those who share its directory.

Other users are those who are neither the owner of a file nor in its group. They get no permission,
whatever the umask is [C1040].

Several users may work on one store, such as a service account and root in a nightly job. What one
of them creates must not lock out the others. Permissions are given through open descriptors and
never through paths, because the directory's owner could have put something else at the path.
"""

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

# The umask decides what the group may do.
FILE_MODE, DIRECTORY_MODE = 0o660, 0o770


def closed_opener(path: str, flags: int) -> int:
    """Open a file for the built-in ``open``, and close it to other users. Raises: OSError."""
    fd = os.open(path, flags, FILE_MODE)
    with suppress(OSError):  # The file may be an old one, and some file systems have no modes.
        _take_from_others(fd)
    return fd


def close_to_others(path: Path) -> bool:
    """Take all permissions from other users, and return whether they have none now.

    This never raises. It follows no link, and leaves a directory for everybody, like /tmp, alone.
    """
    try:
        mode = path.lstat().st_mode
        is_for_everybody = mode & stat.S_ISVTX and mode & stat.S_IWOTH
        if mode & stat.S_IRWXO and not is_for_everybody:
            # Closing a descriptor of the file would release the locks that SQLite holds on it.
            os.chmod(path, stat.S_IMODE(mode) & ~stat.S_IRWXO, follow_symlinks=False)
        return not path.lstat().st_mode & stat.S_IRWXO
    except OSError, NotImplementedError:  # for a link, and on Windows
        return False


def others_can_read(path: Path) -> bool:
    """Whether other users can read a file, or reach the files of a directory."""
    if os.name != "posix":
        return False
    try:
        real = path.resolve()
        mode = real.stat().st_mode
        ways = [parent.stat().st_mode for parent in real.parents]
    except OSError:
        return False
    needed = stat.S_IXOTH if stat.S_ISDIR(mode) else stat.S_IROTH
    return bool(mode & needed) and all(way & stat.S_IXOTH for way in ways)


def _take_from_others(fd: int) -> None:
    mode = stat.S_IMODE(os.fstat(fd).st_mode)
    if sys.platform != "win32" and mode & stat.S_IRWXO:
        os.fchmod(fd, mode & ~stat.S_IRWXO)


def fit_in(made: int, directory: str | Path) -> None:
    """Give a new, open file the owner and group of ``directory``, if allowed, and its group's access.

    This never raises, because the creator can use the file either way.
    """
    with suppress(OSError):
        around, own = os.stat(directory), os.fstat(made)
        is_of_a_group = (around.st_mode >> 3) & ~around.st_mode & stat.S_IRWXO
        if os.geteuid() == 0 and (own.st_uid, own.st_gid) != (around.st_uid, around.st_gid):
            os.fchown(made, around.st_uid, around.st_gid)
            own = os.fstat(made)
        elif is_of_a_group and own.st_gid != around.st_gid:
            # Without the setgid bit, the directory's group would be among the other users.
            os.fchown(made, -1, around.st_gid)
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
