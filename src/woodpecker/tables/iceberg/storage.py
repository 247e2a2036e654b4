"""Puts files into a table's storage: with bounded memory in a bucket, and durably in a directory."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Any

from pyiceberg.io import FileIO, OutputFile
from pyiceberg.io.pyarrow import BUFFER_SIZE, PyArrowFileIO

from woodpecker.base.host.directories import sync_directory
from woodpecker.base.host.filesystems import require_directory_sync
from woodpecker.base.host.permissions import close_to_others
from woodpecker.base.host.syncs import sync_file

# pyarrow uploads in the background without a limit, so the copy waits after this many bytes.
UPLOAD_BYTES = 30 << 20
CHUNK_BYTES = 1 << 20


def unbuffered(io: FileIO) -> FileIO:
    """Return the same storage with streams whose ``flush`` waits for the uploads."""
    return PyArrowFileIO({**io.properties, BUFFER_SIZE: "0"}) if type(io) is PyArrowFileIO else io


def upload(source: IO[bytes], target: OutputFile) -> Iterator[None]:
    """Copy a file, and yield after each piece."""
    stream: Any = target.create(overwrite=True)
    with stream:
        while chunk := source.read(CHUNK_BYTES):
            stream.write(chunk)
            if not source.tell() % UPLOAD_BYTES:
                stream.flush()
            yield


def is_local(location: str) -> bool:
    """Return whether a table or one of its files is on this machine."""
    return PyArrowFileIO.parse_location(location)[0] == "file"


def is_relative(location: str) -> bool:
    """Return whether a location depends on the working directory."""
    return (
        is_local(location)
        and not Path(location.removeprefix("file:").removeprefix("//")).is_absolute()
    )


def close_local(location: str) -> None:
    """Close a new table on this machine to other users, because pyiceberg follows only the umask."""
    if is_local(location):
        close_to_others(Path(PyArrowFileIO.parse_location(location)[2]))


def sync_local(locations: Iterable[str], table_location: str) -> None:
    """Sync the local files and their directories, which pyiceberg does not do.

    Raises: OSError, InvalidRequest.
    """
    root = Path(PyArrowFileIO.parse_location(table_location)[2])
    directories: dict[Path, None] = {}
    for location in filter(is_local, locations):
        path = Path(PyArrowFileIO.parse_location(location)[2])
        with path.open("rb") as file:
            sync_file(file.fileno())
        # The directories of the table and of its namespace may be new too.
        inner = (parent for parent in path.parents if parent.is_relative_to(root.parent.parent))
        directories |= dict.fromkeys([path.parent, *inner])
    if directories:
        require_directory_sync(root)
    for directory in directories:
        sync_directory(directory)
