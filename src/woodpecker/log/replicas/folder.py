"""The node's folder, in which snapshots are made and received, and the last one is kept.

[C1164] What the folder keeps is only a hint. A part is taken from it only if its hash is right.
"""

import os
import re
import shutil
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

from woodpecker.base.host.locks import try_lock, unlock
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Corrupt, InvalidRequest
from woodpecker.log.formats.snapshot_index import decode_index, encode_index
from woodpecker.log.replicas.local_files import Stamp, Tree
from woodpecker.log.rules.snapshot_parts import Index

LOCK, FILES, INDEX = "woodpecker.lock", "files", "index"
TEMPORARY_PREFIX = "woodpecker-snapshot-"

_OWN = re.compile(r"snapshot-[0-9a-f]{32}\Z")


@dataclass(frozen=True, slots=True)
class KeptSnapshot:
    """The last snapshot.

    Attributes:
        stamps: those that its files had when they were hashed. After a restart there are none.
    """

    tree: Tree
    index: Index
    stamps: list[Stamp | None]


class Folder:
    """A locked folder. It touches only what it has created there. All of its methods block."""

    def __init__(self, path: Path, *, is_temporary: bool = False) -> None:
        """Lock the folder, and delete what a killed process has left. Raises: InvalidRequest."""
        self.path = path
        self.is_temporary = is_temporary
        self.kept: KeptSnapshot | None = None
        self._changing = threading.Lock()
        self._fd: int | None = _lock(path)
        try:
            for found in sorted(path.iterdir()):
                if _OWN.match(found.name):
                    if self.kept is None and (kept := _read_kept(found)) is not None:
                        self.kept = kept
                    else:
                        remove(found)
        except BaseException:
            self.close()
            raise

    def new_workspace(self, token: str) -> Path:
        """Create a folder for one snapshot, whose files belong into its subfolder ``FILES``.

        Raises: InvalidRequest: the folder was deleted, and cannot be made and locked again.
        """
        with self._changing:
            if self._fd is not None and not _is_lock_of(self._fd, self.path):
                deleted, self._fd, self.kept = self._fd, _lock(self.path), None
                os.close(deleted)
        (workspace := self.path / f"snapshot-{token}").mkdir(0o700)
        return workspace

    def keep(self, new: KeptSnapshot) -> None:
        """Replace the last snapshot with one in a workspace, if there is room for its index."""
        with self._changing, suppress(OSError):
            if self._fd is not None and not self.is_temporary:
                (new.tree.path.parent / INDEX).write_bytes(encode_index(new.index))
                old, self.kept = self.kept, new
                if old is not None:
                    remove(old.tree.path.parent)

    def leave(self, workspace: Path) -> None:
        """Delete a workspace unless it is kept."""
        if self.kept is None or self.kept.tree.path.parent != workspace:
            remove(workspace)
        if self.is_temporary:
            self.close()

    def close(self) -> None:
        """Release the lock. A second call has no effect."""
        with self._changing:
            fd, self._fd = self._fd, None
        if fd is not None:
            # A forked child would otherwise keep the lock.
            with suppress(OSError):
                unlock(fd)
            os.close(fd)
            if self.is_temporary:
                remove(self.path)


def temporary_folder() -> Folder:
    """Return a folder for one snapshot, and delete those of killed processes."""
    for found in Path(tempfile.gettempdir()).glob(f"{TEMPORARY_PREFIX}*"):
        # A folder has a workspace only once its process has the lock.
        with suppress(OSError, InvalidRequest):
            if not found.is_symlink() and any(_OWN.match(x.name) for x in found.iterdir()):
                Folder(found, is_temporary=True).close()
    return Folder(Path(tempfile.mkdtemp(prefix=TEMPORARY_PREFIX)), is_temporary=True)


def remove(path: Path) -> None:
    """Delete a folder as far as possible. The next start tries the rest again."""
    shutil.rmtree(path, ignore_errors=True)


def link_tree(tree: Tree, path: Path) -> None:
    """Give each file a second name below a new folder, or copy it where links are impossible."""
    linked = Tree(path, tree.folders, tree.files)
    linked.make_folders()
    for file in range(len(tree.files)):
        try:
            linked.path_of(file).hardlink_to(tree.path_of(file))
        except OSError:
            shutil.copy(tree.path_of(file), linked.path_of(file))


def _lock(path: Path) -> int:
    try:
        path.mkdir(parents=True, exist_ok=True)
        fd = os.open(path / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
        is_locked = False
        try:
            is_locked = try_lock(fd)
        finally:
            if not is_locked:
                os.close(fd)
    except (OSError, ValueError) as error:
        raise InvalidRequest(
            f"folder={str(path)!r} cannot be used ({error}): give a folder that this process may write"
        ) from error
    if not is_locked:
        raise InvalidRequest(
            f"folder={str(path)!r} is in use by another replica, in this process or another one: "
            "close that one, or give each replica its own folder"
        )
    return fd


def _is_lock_of(fd: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), (path / LOCK).stat())
    except FileNotFoundError:
        return False


def _read_kept(workspace: Path) -> KeptSnapshot | None:
    try:
        index = decode_index((workspace / INDEX).read_bytes(), where=str(workspace))
    except OSError, Corrupt, InvalidRequest:
        return None
    return KeptSnapshot(Tree(workspace / FILES, index.folders, index.files), index, [])
