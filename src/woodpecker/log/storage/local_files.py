"""Blocking file work under a directory store: durable creation, listing, temporary files.

Rules:
- Data is on disk before its name is; a name is on disk before its writer returns.
- A new name is made by a hard link of a temporary file (``link`` is exclusive, also on NFS), the
  directory is synced, and only then the temporary name goes. So a file with two names is one whose
  entry may not be durable yet: who meets it syncs the directory before trusting it.
- A directory is used only after the entries leading to it were synced, whoever made it.
- Names of temporary files start with ``TEMP_PREFIX``; no key may contain such a part.
"""

import contextlib
import errno
import os
import threading
from collections.abc import Callable, Iterator
from typing import Self

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.file_names import unmark_case
from woodpecker.base.host.permissions import DIRECTORY_MODE, FILE_MODE, fit_directory, fit_in
from woodpecker.base.host.syncs import NoFullSync, sync_file
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.file_pool import BYTES_PER_TICK, begin_step
from woodpecker.errors import InvalidRequest, OutcomeUnknown, Unavailable, WoodpeckerError
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.log.storage.base import Buffer
from woodpecker.log.storage.local_mount import Mount, look_up
from woodpecker.log.storage.names import is_record

TEMP_PREFIX = ".wp-tmp-"
# Besides our temporary files, these begin the files of the macOS Finder, and deleted files that
# NFS, FUSE and SMB keep while they are open.
NOT_KEYS = (TEMP_PREFIX, ".DS_Store", "._", ".nfs", ".fuse_hidden", ".smbdelete")
LARGE_TEMP_BYTES, LARGE_TEMP_MAX_AGE_MS = 32 << 20, 600_000
TEMP_MAX_AGE_MS = 24 * 3600 * 1000
SYNCED_DIRECTORIES_MAX = 10_000

_DISK_FULL = (errno.ENOSPC, errno.EDQUOT)
_NOT_ALLOWED = (errno.EACCES, errno.EPERM, errno.EROFS)
_BAD_NAME = (errno.ENAMETOOLONG, errno.ENOTDIR, errno.EISDIR, errno.EINVAL)
_NO_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK)
_REFUSED = (*_DISK_FULL, *_NOT_ALLOWED, *_BAD_NAME, errno.ENOENT)  # by the file system, for certain


@dataclass(frozen=True, slots=True, kw_only=True)
class FileFacts:
    """What ``stat`` says of one file. ``etag`` changes with every new file at the name."""

    size: int
    etag: str
    modified_ms: int
    settled: bool  # False: its directory entry may not be durable yet


def facts_of(stat: os.stat_result) -> FileFacts:
    return FileFacts(
        size=stat.st_size,
        etag=f"{stat.st_ino:x}-{stat.st_mtime_ns:x}-{stat.st_size:x}",
        modified_ms=stat.st_mtime_ns // 1_000_000,
        settled=stat.st_nlink == 1,
    )


def translate(error: OSError, what: str) -> WoodpeckerError:
    """The error to raise for ``error``; only for work that certainly changed nothing."""
    if isinstance(error, NoFullSync):
        return InvalidRequest(f"{what}: {error.strerror}")
    reason = f"{what}: {os.strerror(error.errno) if error.errno else error}"
    if error.errno in _DISK_FULL:
        return Unavailable(f"{reason}; nothing was written: free space and try again")
    if error.errno in _NOT_ALLOWED:
        return StoreRefused(
            f"{reason}; check the owner and mode, or open with read_only=True to read"
        )
    if error.errno in _BAD_NAME:
        return InvalidRequest(f"{reason}; choose another name")
    return Unavailable(f"{reason}; check the disk or mount")


def write_all(fd: int, data: Buffer) -> None:
    """Write all of ``data``; one call may write less than it was given."""
    rest = memoryview(data).cast("B")
    if len(rest) >= BYTES_PER_TICK:
        begin_step(len(rest))
    while len(rest) > 0:
        rest = rest[os.write(fd, rest) :]


def read_range(fd: int, first: int, end: int) -> bytes:
    """Bytes [first, end); less if the file is shorter."""
    if end - first >= BYTES_PER_TICK:
        begin_step(end - first)
    data = os.pread(fd, end - first, first)
    if len(data) == end - first or not data:
        return data
    pieces = [data]  # one call reads at most 2 GiB, and signals may cut it short
    position = first + len(data)
    while position < end and (piece := os.pread(fd, end - position, position)):
        pieces.append(piece)
        position += len(piece)
    return b"".join(pieces)


class Directories:
    """Makes directories and remembers which have durable entries. Safe from several threads."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._lock = threading.Lock()
        self._synced: dict[str, None] = {}

    def ensure(self, path: str) -> None:
        """Make ``path`` and everything above it, down from the root, exist durably.

        Raises:
            OSError: it cannot be made or synced.
        """
        if path in self._synced:
            return
        if path == self._root:
            self._ensure_root()
        else:
            parent = os.path.dirname(path)
            self.ensure(parent)
            with contextlib.suppress(FileExistsError):
                os.mkdir(path, DIRECTORY_MODE)
            fit_directory(path)
            sync_directory(parent)  # also when it was there: its maker may not have got so far
        with self._lock:
            while len(self._synced) >= SYNCED_DIRECTORIES_MAX:
                del self._synced[next(iter(self._synced))]
            self._synced[path] = None

    def forget(self) -> None:
        """A directory turned out to be missing: trust nothing remembered."""
        with self._lock:
            self._synced.clear()

    def _ensure_root(self) -> None:
        missing = []
        path = self._root
        while not os.path.isdir(path):
            missing.append(path)
            path = os.path.dirname(path)
        for new in reversed(missing):
            with contextlib.suppress(FileExistsError):
                os.mkdir(new, DIRECTORY_MODE)
                fit_directory(new)
            sync_directory(os.path.dirname(new))
        if not missing:
            with contextlib.suppress(PermissionError):  # an old root below a closed directory
                sync_directory(os.path.dirname(self._root))


class TempFile:
    """A temporary file beside its target, gone at the end of the ``with`` block.

    Concurrency: ``run`` and ``close`` may meet in two threads (a cancelled stream).
    """

    def __init__(self, directory: str, token: str) -> None:
        self._lock = threading.Lock()
        self._closed = False
        self.path = os.path.join(directory, TEMP_PREFIX + token)
        self.fd = os.open(self.path, os.O_CREAT | os.O_EXCL | os.O_RDWR | os.O_CLOEXEC, FILE_MODE)
        fit_in(self.fd, directory)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close and remove it; a name that stays behind is swept later. Again: no effect."""
        with self._lock:
            if self._closed:
                return
            self._closed = True
        # NFS reports a failed write again on closing. Whatever got a name was synced before.
        with contextlib.suppress(OSError):
            try:
                os.close(self.fd)
            finally:
                os.unlink(self.path)

    def settle_at(self, target: str) -> FileFacts:
        """Make the name that the file was given durable. Raises: OutcomeUnknown."""
        settle(target)
        try:
            return facts_of(os.fstat(self.fd))
        except OSError as error:
            raise _unclear(target, error) from error

    def write(self, data: Buffer) -> None:
        """Append all of ``data``. Raises: OSError, also after ``close``."""
        self.run(lambda: write_all(self.fd, data))

    def run(self, work: Callable[[], object]) -> None:
        """Do work on the descriptor, which ``close`` waits for. Raises: as ``write``.

        Once it is closed, its number may belong to any other file.
        """
        with self._lock:
            if self._closed:
                raise OSError(errno.EBADF, "the temporary file is closed")
            work()

    def link_to(self, target: str) -> bool:
        """Give the file its name; False if another file has it.

        Raises:
            OutcomeUnknown: no telling whether it got the name.
            OSError: it certainly did not.
        """
        begin_step()
        try:
            os.link(self.path, target)
        except OSError as error:
            if self._is_at(target, error):  # NFS: the request was repeated and met itself
                return True
            if isinstance(error, FileExistsError):
                return False
            if error.errno in _NO_LINKS:
                raise InvalidRequest(
                    f"{target}: {os.strerror(error.errno or 0)}; this file system has no hard "
                    f"links, which directory stores need: choose another directory"
                ) from error
            if error.errno in _REFUSED:
                raise
            raise _unclear(target, error) from error
        return True

    def rename_to(self, target: str, token: str) -> None:
        """Replace whatever is at ``target``, keeping a second name until the directory is synced.

        Raises:
            OutcomeUnknown: it may be at the target, durable or not.
            OSError: it certainly is not.
        """
        mover = os.path.join(os.path.dirname(target), TEMP_PREFIX + token)
        begin_step()
        os.link(self.path, mover)
        try:
            os.rename(mover, target)
        except OSError as error:
            if not self._is_at(target, error):
                with contextlib.suppress(OSError):
                    os.unlink(mover)
                if error.errno in _REFUSED:
                    raise
                raise _unclear(target, error) from error
        settle(target)

    def _is_at(self, target: str, error: OSError) -> bool:
        try:
            found, mine = look_up(os.stat, target), os.fstat(self.fd)
        except FileNotFoundError:
            return False
        except OSError as second:
            raise _unclear(target, error) from second
        return (found.st_ino, found.st_dev) == (mine.st_ino, mine.st_dev)


def link_durably(source: str, target: str) -> bool:
    """Give a synced file another name. Return False if the file system does not allow that.

    Raises:
        OutcomeUnknown: it may have the name, durable or not.
        OSError: it certainly has not.
    """
    begin_step()
    try:
        os.link(source, target)
    except FileExistsError:
        if not os.path.samefile(source, target):
            raise
    except OSError as error:
        if error.errno in (*_NO_LINKS, errno.EXDEV):
            return False
        if error.errno in _REFUSED:
            raise
        raise _unclear(target, error) from error
    try:
        # The count of its names belongs to the file, and not to the directory.
        with open(target, "rb", buffering=0) as file:
            sync_file(file.fileno())
    except OSError as error:
        raise _unclear(target, error) from error
    settle(target)
    return True


def _unclear(target: str, error: OSError) -> OutcomeUnknown:
    reason = os.strerror(error.errno or 0)
    return OutcomeUnknown(f"{target}: {reason}; it may or may not be written, even later")


def settle(path: str) -> None:
    """Make the entry of ``path`` durable. Raises: OutcomeUnknown, the entry being visible already."""
    try:
        sync_directory(os.path.dirname(path))
    except OSError as error:
        raise OutcomeUnknown(
            f"{path}: syncing its directory failed ({os.strerror(error.errno or 0)}); "
            f"the file is visible but may be lost in a crash"
        ) from error


def walk(
    mount: Mount,
    start: str,
    prefix: str,
    start_after: str,
    record_suffix: str,
    with_temps: set[str],
) -> Iterator[tuple[str, str]]:
    """(key, path) of files under ``prefix`` with keys after ``start_after``, sorted by key.

    ``start`` is the directory of the prefix. A directory with ``record_suffix`` is a record: one key, the directory as its path.
    The directories in which it meets temporary files are added to ``with_temps``.
    """

    def below(path: str, base: str) -> Iterator[tuple[str, str]]:
        for key, child, is_directory in _sorted_children(
            mount, path, base, record_suffix, with_temps
        ):
            if is_directory:
                inside = key.startswith(prefix) or prefix.startswith(key)
                if inside and (key > start_after or start_after.startswith(key)):
                    yield from below(child, key)
            elif key.startswith(prefix) and key > start_after:
                yield key, child

    head = prefix.rpartition("/")[0]
    yield from below(start, head and head + "/")


def _sorted_children(
    mount: Mount, path: str, base: str, record_suffix: str, with_temps: set[str]
) -> list[tuple[str, str, bool]]:
    """(key, path, is a directory of keys) of each child; a directory's key ends with ``/``."""
    begin_step()
    try:
        entries = mount.entries(path)
    except FileNotFoundError, NotADirectoryError:
        return []
    children = set()
    for entry in entries:
        if entry.name.startswith(NOT_KEYS):
            if entry.name.startswith(TEMP_PREFIX):
                with_temps.add(path)
            continue
        key = base + unmark_case(entry.name.removesuffix(record_suffix))
        if entry.name.endswith(record_suffix):
            children.add((key, entry.path, False))
        elif entry.is_dir():
            children.add((f"{key}/", entry.path, True))
        else:
            # The plain file of a record is its version 0.
            children.add((key, entry.path + (record_suffix if is_record(key) else ""), False))
    return sorted(children)  # with the slash in place this is the order of the keys


def sweep_temps(directory: str, now_ms: int) -> None:
    """Remove temporary files nobody has written to for a day; failures do not matter.

    A large one, as a killed join leaves it, goes sooner. If its writer is alive, the write fails.
    """
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            if entry.name.startswith(TEMP_PREFIX):
                begin_step()
                status = entry.stat()
                is_large = status.st_size > LARGE_TEMP_BYTES
                most_ms = LARGE_TEMP_MAX_AGE_MS if is_large else TEMP_MAX_AGE_MS
                if status.st_mtime_ns // 1_000_000 < now_ms - most_ms:
                    os.unlink(entry.path)
