"""Syncs the files of a table in a local directory, which pyiceberg leaves in the page cache."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyiceberg.io.pyarrow import PyArrowFileIO

from woodpecker.host.directories import sync_directory
from woodpecker.host.syncs import sync_file


def is_local(location: str) -> bool:
    """Return whether a table or one of its files is on this machine."""
    return PyArrowFileIO.parse_location(location)[0] == "file"


def sync_local(locations: Iterable[str], table_location: str) -> None:
    """Make those files durable that are local, with their names. Raises: OSError."""
    root = Path(PyArrowFileIO.parse_location(table_location)[2])
    directories: dict[Path, None] = {}
    for location in filter(is_local, locations):
        path = Path(PyArrowFileIO.parse_location(location)[2])
        with path.open("rb") as file:
            sync_file(file.fileno())
        # The directories of the table and of its namespace may be new too.
        inner = (one for one in path.parents if one.is_relative_to(root.parent.parent))
        directories |= dict.fromkeys([path.parent, *inner])
    for directory in directories:
        sync_directory(directory)
