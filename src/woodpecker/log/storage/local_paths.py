"""Maps the keys of a directory store to paths, also on file systems that ignore case.

There, ``Orders`` and ``orders`` would be one file. So a new name with capitals gets a mark that
encodes its spelling. Marked and unmarked names are found on every file system, because a store may
have been copied from another one.
"""

import os

from woodpecker.base.host.file_names import SEPARATOR, ignores_case, mark_case
from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.local_files import NOT_KEYS
from woodpecker.log.storage.local_mount import Mount
from woodpecker.log.storage.local_records import RECORD_SUFFIX
from woodpecker.log.storage.names import check_key, is_record

REMEMBERED_DIRECTORIES = 10_000


class KeyPaths:
    """Finds the paths below one root. Its calls may block, and any thread may make them."""

    def __init__(self, root: str, mount: Mount) -> None:
        self._mount = mount
        self._root = root
        self._prefix = os.path.join(root, "")
        self._ignores_case: bool | None = None
        self._fully_marked: set[str] = set()

    def check(self, key: str) -> None:
        """Raise InvalidRequest if a directory cannot hold this key. This never blocks."""
        for part in check_key(key).split("/"):
            if part.startswith(NOT_KEYS) or part.endswith(RECORD_SUFFIX) or SEPARATOR in part:
                raise InvalidRequest(
                    f"file://{self._root}: {key}: a part must not start with "
                    f"{' or '.join(NOT_KEYS)}, contain {SEPARATOR} or end with {RECORD_SUFFIX}"
                )

    def of(self, key: str) -> str:
        """Return an object's file or a record's directory. Raises: InvalidRequest, OSError."""
        self.check(key)
        return self._find(key) + (RECORD_SUFFIX if is_record(key) else "")

    def directory_of(self, prefix: str) -> str:
        """Return the directory that holds all keys with a prefix. Raises: InvalidRequest, OSError."""
        return self._find(prefix.rpartition("/")[0])

    def _find(self, key: str) -> str:
        if self._ignores_case is None and self._mount.exists(self._root):
            self._ignores_case = ignores_case(self._root)
        if not self._ignores_case and key == key.lower():
            return self._prefix + key
        path = self._root
        for name in key.split("/"):
            path = os.path.join(path, self._file_name(path, name))
        return path

    def _file_name(self, directory: str, name: str) -> str:
        if name == name.lower():
            if other := self._unmarked(directory).get(name):
                raise InvalidRequest(
                    f"{directory} is on a file system that ignores case, and cannot tell {name!r} "
                    f"from {other!r}, which it holds already: use that spelling or another name"
                )
            return name
        marked = mark_case(name)
        path = os.path.join(directory, marked)
        if self._mount.exists(path + RECORD_SUFFIX) or self._mount.exists(path):
            return marked
        # Before the root exists, nothing is known of its file system, and a mark is safe on any.
        is_plain = self._ignores_case is False or name in self._unmarked(directory).values()
        return name if is_plain else marked

    def _unmarked(self, directory: str) -> dict[str, str]:
        """Return the unmarked names with capitals that can be confused, by their lowercase forms."""
        if not self._ignores_case or directory in self._fully_marked:
            return {}
        try:
            names = [
                name.removesuffix(RECORD_SUFFIX)
                for name in self._mount.look_up(os.listdir, directory)
            ]
        except FileNotFoundError, NotADirectoryError:
            return {}
        found = {
            name.lower(): name
            for name in names
            if name != name.lower() and SEPARATOR not in name and not name.startswith(NOT_KEYS)
        }
        # No such name is created here any more, so a directory without one stays that way.
        if not found:
            if len(self._fully_marked) >= REMEMBERED_DIRECTORIES:
                self._fully_marked.clear()
            self._fully_marked.add(directory)
        return found
