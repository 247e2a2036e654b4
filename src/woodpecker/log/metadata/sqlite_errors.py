"""What SQLite's errors mean for the caller (https://sqlite.org/rescode.html)."""

import errno
import sqlite3
import stat
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from woodpecker.errors import (
    Corrupt,
    InvalidRequest,
    OutcomeUnknown,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.rules.store_errors import StoreRefused

LOCKED = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL)
NO_RIGHTS = (
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_AUTH,
)

PROC = Path("/proc")


@contextmanager
def translated(path: Path, *, writes: bool) -> Iterator[None]:
    """Turn errors of SQLite and of the system into ours.

    Raises:
        Unavailable: locked, disk full, or not readable now; nothing was changed.
        OutcomeUnknown: an I/O error while writing.
        InvalidRequest: no rights, or not a Woodpecker database.
        Corrupt: the database is damaged.
    """
    try:
        yield
    except sqlite3.Error as error:
        raise map_error(error, path, writes=writes) from error
    except OSError as error:
        raise _map_os_error(error, path) from error


def map_error(error: sqlite3.Error, path: Path, *, writes: bool) -> WoodpeckerError:
    """The error to raise instead of ``error``."""
    extended = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
    code = extended & 0xFF
    if code in LOCKED:
        return Unavailable(
            f"the metadata database {path} is locked by {_lock_holders(path)}; "
            "nothing was changed; continue or end that process, then try again"
        )
    if code == sqlite3.SQLITE_FULL or extended == sqlite3.SQLITE_IOERR_SHMSIZE:
        return _disk_full(path)
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_CANTOPEN) and (cause := _read_fault(path)):
        return _unreadable(path, cause)
    if code in NO_RIGHTS:
        return _no_rights(path, error)
    if code == sqlite3.SQLITE_NOTADB:
        return InvalidRequest(f"{path} is not a SQLite database; choose another path")
    if code == sqlite3.SQLITE_CORRUPT:
        return Corrupt(
            f"the metadata database {path} is damaged ({error}); check the disk, and then see "
            '"Lost metadata" in `woodpecker docs recovery`',
            where=str(path),
        )
    if writes:
        return OutcomeUnknown(
            f"writing to the metadata database {path} failed ({error}); the change may or may not "
            "be there: check the disk, then read it again"
        )
    return _unreadable(path, error)


def _read_fault(path: Path) -> Exception | None:
    """Read the database's files, and return the I/O error that this meets, if any.

    In a statement, SQLite reports a read that fails with EIO as damage. In a backup it does not.
    """
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            return None
        # Closing a file drops all locks of the process on it. SQLite holds none on this one.
        with suppress(FileNotFoundError), path.with_name(path.name + "-wal").open("rb") as journal:
            while journal.read(1 << 20):
                pass
        # Only SQLite may open the database itself, because it defers a close that would drop locks.
        uri = f"file:{quote(str(path))}?mode=ro&immutable=1"
        with closing(sqlite3.connect(uri, uri=True)) as db, closing(sqlite3.connect("")) as copy:
            db.backup(copy)
    except OSError as error:
        return error if error.errno == errno.EIO else None
    except sqlite3.Error as error:
        return error if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_IOERR else None
    return None


def _unreadable(path: Path, error: Exception) -> Unavailable:
    return Unavailable(f"the metadata database {path} cannot be read ({error}); check the disk")


def _map_os_error(error: OSError, path: Path) -> WoodpeckerError:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return _disk_full(path)
    if error.errno == errno.EIO:
        return _unreadable(path, error)
    return _no_rights(path, error)


def _disk_full(path: Path) -> Unavailable:
    return Unavailable(
        f"the file system of the metadata database {path} is full; nothing was changed; "
        "free some space, then try again"
    )


def _no_rights(path: Path, error: Exception) -> StoreRefused:
    return StoreRefused(
        f"the metadata database {path} cannot be opened or written ({error}); the file and its "
        "directory must be writable for this user (or open the store with read_only=True)"
    )


def _lock_holders(database: Path) -> str:
    """Name the processes that hold a write lock on the database, as far as the system tells.

    The error can then say whom to look at.
    Linux shows locks in ``/proc/locks`` (proc(5)): by inode, with the holder's pid in our namespace.
    """
    inodes = set(_inodes(database))
    try:
        lines = (PROC / "locks").read_text().splitlines()
    except OSError:
        lines = []
    holders = []
    for line in lines:
        fields = line.split()
        if len(fields) == 8 and fields[3] == "WRITE" and fields[5].rpartition(":")[2] in inodes:
            holders.append(_describe(fields[4]))
    return ", ".join(sorted(set(holders))) or "another process"


def _inodes(database: Path) -> Iterator[str]:
    for path in (database, database.with_name(database.name + "-shm")):
        try:
            yield str(path.stat().st_ino)
        except OSError:
            continue


def _describe(pid: str) -> str:
    if not pid.isdecimal() or pid == "0":
        return "a process of another container"
    try:
        name, _, rest = (PROC / pid / "stat").read_text().partition("(")[2].rpartition(")")
    except OSError:
        return f"process {pid}"
    stopped = ", stopped" if rest.split()[:1] in (["T"], ["t"]) else ""
    return f"process {pid} ({name}{stopped})"
