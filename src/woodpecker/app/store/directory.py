"""The layout of a store's local directory, and the checks made before it is used."""

import logging
import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from woodpecker.app.store.marker import METADATA_KEY
from woodpecker.base.host.filesystems import SHARED_FILE_SYSTEMS
from woodpecker.base.host.permissions import close_to_others, others_can_read
from woodpecker.base.host.system import refuse_on_windows
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.log.disk.headroom import SET_ASIDE_FILE
from woodpecker.log.formats.keys import STORE_MARKER
from woodpecker.log.storage.local_mount import exists
from woodpecker.log.storage.local_records import RECORD_SUFFIX

SQLITE_FILE, OBJECTS_DIR, BUFFER_DIR = "metadata.sqlite", "objects", "buffer"
RESERVE_FILE = "metadata-reserve"
_OWN_ENTRIES = {RESERVE_FILE, SET_ASIDE_FILE, OBJECTS_DIR, BUFFER_DIR, SQLITE_FILE}
_OWN_ENTRIES |= {SQLITE_FILE + suffix for suffix in ("-wal", "-shm", "-reserve")}
SQLITE_ENTRIES = (SQLITE_FILE, f"{SQLITE_FILE}-wal", f"{SQLITE_FILE}-shm")
DATA_ENTRIES = (*SQLITE_ENTRIES, OBJECTS_DIR, BUFFER_DIR)
_MARKS = (SQLITE_FILE, f"{OBJECTS_DIR}/{STORE_MARKER}")  # A store has at least one of these.
# A fresh file system has the first, and the Finder of macOS leaves the second.
_OF_THE_SYSTEM = {"lost+found", ".DS_Store"}

_log = logging.getLogger("woodpecker")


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


def check_sqlite_location(path: Path, file_system: str) -> None:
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


def close_store(directory: Path, entries: Sequence[str]) -> None:
    """Close an existing store, or its separate metadata, to other users where that is allowed [C1040].

    A directory that also holds other things, or belongs to somebody else, keeps its mode. Only our
    ``entries`` in it are closed then.
    """
    was_open = _open_entries(directory, entries)
    with suppress(OSError):
        is_only_ours = {path.name for path in directory.iterdir()} <= _OWN_ENTRIES | _OF_THE_SYSTEM
        if not (is_only_ours and close_to_others(directory.resolve())):
            for entry in was_open:
                close_to_others(entry)
    if was_open and not _open_entries(directory, entries):
        _log.warning(
            "other users of this machine could read the store in %s, which is now closed to them. "
            "If a service uses it, run `woodpecker cluster secret --renew`",
            directory,
        )


def refuse_open_store(directory: Path, entries: Sequence[str]) -> None:
    """Raise InvalidRequest if other users can still read what ``close_store`` tried to close."""
    if found := _open_entries(directory, entries):
        raise InvalidRequest(
            f"other users of this machine can read {found[0]}, and with it the messages or the "
            "cluster's secret, but this process cannot change that: run "
            f"`chmod o-rwx {shlex.join(str(path.resolve()) for path in found)}` as the owner, or "
            "mount the file system with a mode that excludes them"
        )


def _open_entries(directory: Path, entries: Sequence[str]) -> list[Path]:
    return [path for name in entries if others_can_read(path := directory / name)]
