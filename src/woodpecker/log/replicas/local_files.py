"""The files of a snapshot on the node's own disk. Their methods block, so they run in threads."""

import io
import os
import stat
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, NamedTuple, Protocol

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.syncs import sync_file
from woodpecker.errors import InvalidRequest
from woodpecker.log.replicas.window import off_loop
from woodpecker.log.rules.snapshot_parts import MOST_FILES, Index, IndexedFile
from woodpecker.log.storage.base import Buffer

SPOOLED_BYTES = 8 << 20
STREAM = b"state"  # the path of the one file that ``save`` writes


class SnapshotFile(SpooledTemporaryFile[bytes]):
    """A temporary file that stays in memory while it is small.

    The user's functions cannot close it, as a text wrapper would when it is dropped.
    """

    def __init__(self) -> None:
        super().__init__(max_size=SPOOLED_BYTES)

    def close(self) -> None:
        """Do nothing. ``discard`` closes the file."""

    def __exit__(self, *exc: object) -> None:
        """Do nothing. ``discard`` closes the file."""

    def discard(self) -> None:
        """Close and delete the file."""
        super().close()


class Files(Protocol):
    """Some files by their numbers in an index. Any thread may use them."""

    def read(self, file: int, offset: int, size_bytes: int) -> bytes:
        """Return these bytes, or fewer at the end of the file."""

    def write(self, file: int, offset: int, data: Buffer) -> None:
        """Write bytes anywhere in a file."""


class OneFile:
    """One open file as ``Files``."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._lock = threading.Lock()

    def read(self, file: int, offset: int, size_bytes: int) -> bytes:
        with self._lock:
            self._file.seek(offset)
            return self._file.read(size_bytes)

    def write(self, file: int, offset: int, data: Buffer) -> None:
        with self._lock:
            self._file.seek(offset)
            left = memoryview(data)
            while left:
                left = left[self._file.write(left) :]


class Stamp(NamedTuple):
    """What changes when a file is written or replaced. Making a link to it changes none of this."""

    device: int
    inode: int
    size_bytes: int
    modified_ns: int


def stamp_of(found: os.stat_result) -> Stamp:
    """Return the stamp in the result of ``stat``."""
    return Stamp(found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns)


class Tree:
    """The files below a folder as ``Files``. It keeps none open, as there may be many."""

    def __init__(self, path: Path, folders: Sequence[bytes], files: Sequence[IndexedFile]) -> None:
        self.path = path
        self.folders = folders
        self.files = files

    def path_of(self, file: int) -> Path:
        """Return where a file is."""
        return self.path / os.fsdecode(self.files[file].path)

    def read(self, file: int, offset: int, size_bytes: int) -> bytes:
        with self.path_of(file).open("rb") as opened:
            opened.seek(offset)
            return opened.read(size_bytes)

    def write(self, file: int, offset: int, data: Buffer) -> None:
        with self.path_of(file).open("r+b") as opened:
            opened.seek(offset)
            opened.write(data)

    def stamp(self, file: int) -> Stamp | None:
        """Return a file's present stamp, or None if it is gone."""
        try:
            return stamp_of(self.path_of(file).lstat())
        except FileNotFoundError:
            return None

    def stamps(self) -> list[Stamp | None]:
        """Return the present stamps of all files."""
        return [self.stamp(file) for file in range(len(self.files))]

    def sync(self, file: int) -> None:
        """Make a file's contents durable."""
        # Windows syncs only a file that is open for writing.
        with self.path_of(file).open("r+b", 0) as opened:
            sync_file(opened.fileno())

    def sync_folders(self) -> None:
        """Make the names of all files and subfolders durable."""
        for folder in (b"", *self.folders):
            sync_directory(self.path / os.fsdecode(folder))

    def make_folders(self) -> None:
        """Create the folder and its subfolders."""
        self.path.mkdir()
        for folder in self.folders:
            (self.path / os.fsdecode(folder)).mkdir()


def create_tree(path: Path, index: Index) -> Tree:
    """Create the folders and the empty files of an index. Raises: InvalidRequest, OSError."""
    if sys.platform == "win32":
        for name in (*index.folders, *(file.path for file in index.files)):
            if b"\\" in name or b":" in name:
                raise InvalidRequest(f"Windows cannot create the snapshot's file {name!r}")
    tree = Tree(path, index.folders, index.files)
    tree.make_folders()
    for number, file in enumerate(index.files):
        tree.path_of(number).touch(file.mode & 0o777 | 0o600, exist_ok=False)
    return tree


def scan(path: Path) -> tuple[Tree, list[Stamp | None]]:
    """Find what ``checkpoint`` has written. Raises: InvalidRequest: it cannot be stored."""
    folders, files, stamps = [b""], list[IndexedFile](), list[Stamp | None]()
    if path.is_symlink() or not path.is_dir():
        raise InvalidRequest("checkpoint= has replaced its folder: it must put files into it")
    for folder in folders:
        for entry in sorted((path / os.fsdecode(folder)).iterdir()):
            found, name = entry.lstat(), (folder and folder + b"/") + os.fsencode(entry.name)
            if stat.S_ISDIR(found.st_mode):
                folders.append(name)
            elif stat.S_ISREG(found.st_mode):
                mode = found.st_mode & 0o777
                files.append(IndexedFile(path=name, size_bytes=found.st_size, mode=mode))
                stamps.append(stamp_of(found))
            else:
                raise InvalidRequest(
                    f"checkpoint= made {os.fsdecode(name)!r}, which is a symbolic link or a special "
                    "file, so no snapshot was saved: make a hard link or a copy instead"
                )
            if len(folders) - 1 + len(files) > MOST_FILES:
                raise InvalidRequest(
                    f"checkpoint= made more than {MOST_FILES:,} files and folders, so no snapshot "
                    "was saved: join them into fewer files"
                )
    return Tree(path, folders[1:], files), stamps


class UnclosableFile(io.BufferedRandom):
    """A file with a path, which the user's functions cannot close, like a ``SnapshotFile``."""

    def close(self) -> None:
        """Do nothing. ``discard`` closes the file."""

    def discard(self) -> None:
        """Close the file, without writing what is still buffered."""
        self.raw.close()


async def discard(file: IO[bytes]) -> None:
    """Close a temporary file. Freeing the blocks of a large one takes a while."""
    close = file.discard if isinstance(file, SnapshotFile | UnclosableFile) else file.close
    is_in_memory = isinstance(file, SnapshotFile) and file.name is None
    await off_loop(close, 0 if is_in_memory else None)


def wrote_nothing(function: str) -> InvalidRequest:
    """Return the error for an empty snapshot, which is most likely a mistake."""
    what = "file" if function == "save" else "folder"
    return InvalidRequest(
        f"{function}= wrote nothing to the {what} that it was given, so no snapshot was saved; it "
        "must write at least one byte, even for an empty state"
    )
