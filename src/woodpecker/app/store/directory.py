"""The layout of a store's local directory, and the checks made before it is used."""

from __future__ import annotations

import os
from pathlib import Path

from woodpecker.app.store.marker import METADATA_KEY
from woodpecker.codec.keys import STORE_MARKER
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.host.filesystems import SHARED_FILE_SYSTEMS
from woodpecker.host.headroom import SET_ASIDE_FILE
from woodpecker.host.system import refuse_on_windows
from woodpecker.storage.local_mount import exists
from woodpecker.storage.local_records import RECORD_SUFFIX

SQLITE_FILE, OBJECTS_DIR, BUFFER_DIR = "metadata.sqlite", "objects", "buffer"
RESERVE_FILE = "metadata-reserve"
_OWN_ENTRIES = {RESERVE_FILE, SET_ASIDE_FILE, OBJECTS_DIR, BUFFER_DIR, SQLITE_FILE}
_OWN_ENTRIES |= {SQLITE_FILE + suffix for suffix in ("-wal", "-shm", "-reserve")}
_MARKS = (SQLITE_FILE, f"{OBJECTS_DIR}/{STORE_MARKER}")  # A store has at least one of these.
# A fresh file system has the first, and the Finder of macOS leaves the second.
_OF_THE_SYSTEM = {"lost+found", ".DS_Store"}


def keeps_sqlite(path: Path, *, is_local: bool) -> bool:
    """Return whether the store at ``path`` keeps its metadata in SQLite, not with the objects.

    A store that was moved to another kind of file system keeps the form that it has.

    Args:
        is_local: the file system is one on which a new store would use SQLite.
    """
    if exists(path / SQLITE_FILE):
        return True
    return is_local and not (path / OBJECTS_DIR / (METADATA_KEY + RECORD_SUFFIX)).exists()


def refuse_directory_on_windows() -> None:
    """Raise InvalidRequest on Windows, where names of files cannot be made durable."""
    refuse_on_windows(
        "a store in a directory",
        "use a bucket (clients of a server need only WOODPECKER_STREAMING_ADDRESS)",
    )


def check_sqlite_place(path: Path, file_system: str) -> None:
    """Refuse to write SQLite metadata that other machines may share. Raises: InvalidRequest."""
    if file_system in SHARED_FILE_SYSTEMS and exists(path / SQLITE_FILE):
        raise InvalidRequest(
            f"the store at {path} was made on a local disk, and is now on a file system ({file_system}) that other "
            "machines may share, where its metadata.sqlite can be damaged: copy the directory to a local disk, or "
            "read it with read_only=True"
        )


def check_directory(path: Path, *, read_only: bool, may_create: bool) -> None:
    """Check that a directory is a usable store or may become one.

    A directory that holds anything else is never turned into a store.
    """
    refuse_directory_on_windows()
    is_there = exists(path)
    if is_there and not path.is_dir():
        raise InvalidRequest(f"{path} is not a directory")
    try:
        entries = {entry.name for entry in path.iterdir()} if is_there else set()
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error
    is_store = any(exists(path / mark) for mark in _MARKS)
    strangers = entries - _OWN_ENTRIES - _OF_THE_SYSTEM
    if strangers and not is_store:
        raise InvalidRequest(
            f"{path} is not a Woodpecker store and is not empty (it holds "
            f"{min(strangers)!r}): use an empty or new directory"
        )
    if not is_store and not may_create:
        raise NotFound(
            f"there is no Woodpecker store at {path}: select your store with --store or WOODPECKER_STORE, or create "
            "one by running `woodpecker up` or creating a log"
        )
    if is_there and not read_only and not os.access(path, os.W_OK | os.X_OK):
        raise InvalidRequest(
            f"{path} cannot be written: check its owner and mode, or pass read_only=True"
        )
