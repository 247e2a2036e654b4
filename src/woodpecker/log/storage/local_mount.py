"""Looks up names without trusting what a network file system has cached. Its calls block.

An NFS client remembers for up to a minute that a name was absent. It forgets that once it sees that
the directory has changed, and opening the directory makes it ask. A ``stat`` does not.

NFS 3 recognizes a change only by the directory's timestamp, so it misses the second of two changes
in one tick of the server's clock. It is safe only if it remembers no absent names, and if its
listings are not reused.
"""

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path

from woodpecker.base.host import filesystems
from woodpecker.base.runtime.file_pool import begin_step
from woodpecker.errors import InvalidRequest

STALE_TRIES = 5
ENTRIES_PER_STEP = 1000


def look_up[T](call: Callable[[str], T], path: str) -> T:
    """Return ``call(path)``, which is repeated if its failure may stem from a cache.

    Raises: FileNotFoundError: the name is absent on the server too. Any other OSError of ``call``.
    """
    try:
        return _reopening(call, path)
    except FileNotFoundError:
        _refresh_parent(path)
        return _reopening(call, path)


def exists(path: str | Path) -> bool:
    """Return whether a name exists, even if another machine has only just created it."""
    try:
        look_up(os.stat, os.path.abspath(path))
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def _reopening[T](call: Callable[[str], T], path: str) -> T:
    """Start again from the name if another machine deletes or replaces the open file."""
    for _ in range(STALE_TRIES):
        try:
            return call(path)
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        _refresh_parent(path)
    return call(path)


def _refresh_parent(path: str) -> None:
    parent = os.path.dirname(path)
    if parent != path:
        # A directory above the store may be closed to us.
        with suppress(PermissionError):
            look_up(lambda name: os.scandir(name).close(), parent)


class Mount:
    """The file system of one directory store. A local one is spared all extra system calls."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._is_known = False
        self._why_unsafe = ""
        self.is_local = False
        self.is_nfs3 = False
        self.may_bypass_cache = False

    def checked[T](self, work: Callable[[], T], *, writes: bool) -> Callable[[], T]:
        """Wrap work so that it raises InvalidRequest where it is unsafe. Wrapping never blocks."""
        return work if self.is_local else partial(self._run, work, writes=writes)

    def _run[T](self, work: Callable[[], T], *, writes: bool) -> T:
        if not self._is_known:
            self._examine()
        if writes and self._why_unsafe:
            raise InvalidRequest(f"{self._root} cannot be written: {self._why_unsafe}")
        return work()

    def look_up[T](self, call: Callable[[str], T], path: str) -> T:
        """Return ``call(path)``. Every call that concludes something from a missing name uses this."""
        return call(path) if self.is_local else look_up(call, path)

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists."""
        return os.path.exists(path) if self.is_local else exists(path)

    def stat(self, path: str) -> os.stat_result:
        """Return the status of a file, unless another machine has deleted it. Raises: OSError."""
        if self.is_local:
            return os.stat(path)
        _refresh_parent(path)
        return _reopening(os.stat, path)

    def entries(self, path: str) -> list[os.DirEntry[str]]:
        """List a directory. Raises: OSError."""
        return self.look_up(self._list, path)

    def _list(self, path: str) -> list[os.DirEntry[str]]:
        if self.is_nfs3:
            _forget_listing(path)
        found: list[os.DirEntry[str]] = []
        with os.scandir(path) as entries:
            found += islice(entries, ENTRIES_PER_STEP)
            for entry in entries:
                begin_step()
                found += [entry, *islice(entries, ENTRIES_PER_STEP)]
        return found

    def _examine(self) -> None:
        root = Path(self._root)
        kind = filesystems.file_system_of(root)
        self.may_bypass_cache = kind in filesystems.DIRECT_FILE_SYSTEMS
        self.is_local = kind in filesystems.LOCAL_FILE_SYSTEMS
        self.is_nfs3 = kind == "nfs" and filesystems.is_nfs3(root)
        self._why_unsafe = "" if self.is_local else filesystems.why_unsafe(root)
        self._is_known = True


def _forget_listing(path: str) -> None:
    """Drop the pages in which the client keeps a directory's listing."""
    if sys.platform == "linux":
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(fd)
